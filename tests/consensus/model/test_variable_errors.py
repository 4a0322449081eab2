"""Tests detecting missing or invalid environment variables in the exit output of real programs."""

import pytest

from consensus.model.variable_errors import find_missing_variable, find_rejected_variable


@pytest.mark.parametrize(
    "line",
    [
        "KeyError: 'MAIL_KEY'",
        'key not found: "MAIL_KEY" (KeyError)',
        "django.core.exceptions.ImproperlyConfigured: Set the MAIL_KEY environment variable",
        "decouple.UndefinedValueError: MAIL_KEY not found. Declare it as envvar or define a default value.",
        "error: Environment variable not found: MAIL_KEY.",
        "Error: Missing required environment variable: MAIL_KEY",
        "ERROR: MAIL_KEY environment variable is not set",
        "start.sh: line 3: MAIL_KEY: unbound variable",
        "compose.yaml: the variable MAIL_KEY is required",
    ],
)
def test_a_missing_variable_is_found_unless_it_has_a_value(line):
    assert find_missing_variable(["starting", line], ()) == "MAIL_KEY"
    assert find_missing_variable([line], {"MAIL_KEY"}) is None


@pytest.mark.parametrize("line", ["KeyError: 'price'", "ERROR: missing file", "KeyError: 'Price'", "MODE=production"])
def test_other_errors_name_no_variable(line):
    assert find_missing_variable([line], ()) is None


def test_only_a_known_variable_counts_as_rejected():
    lines = ["MODE is production", "ValueError: invalid URL in BROKER"]
    assert find_rejected_variable(lines, {"MODE", "BROKER"}) == "BROKER"
    assert find_rejected_variable(lines, {"MODE"}) is None
