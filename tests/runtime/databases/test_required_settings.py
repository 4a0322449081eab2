"""Tests parsing of required PostgreSQL settings and their sources. test_guarantees.py uses real servers."""

import re

import pytest

from consensus.model.postgres_options import is_false_setting_value, is_zero_setting_value, parse_postgres_options
from runtime.databases.required_settings import (
    NAMES,
    ConfigFileSetting,
    Configuration,
    Setting,
    explain_standby_blocker,
)
from tests.hivemind.manual.parts import read_part


@pytest.mark.parametrize(
    "words",
    [
        ["postgres", "-c", "full_page_writes=off"],
        ["-cFULL_PAGE_WRITES=off"],
        ["--full-page-writes=on", "--full-page-writes=off"],
        ["sh", "-c", "exec postgres -c 'full_page_writes=off'; true"],
        ['/usr/bin/postgres "-c" "full_page_writes=off"\n'],
    ],
)
def test_options_are_read_in_every_form(words):
    assert parse_postgres_options(words) == {"full_page_writes": "off"}


def test_values_are_read_as_postgres_does():
    assert all(map(is_false_setting_value, ["off", "OF", "f", "False", "n", "no", "0"]))
    assert not any(map(is_false_setting_value, ["on", "o", "t", "yes", "1", ""]))
    assert all(map(is_zero_setting_value, ["0", "00", "0x0", " +0 ", "0.0"]))
    assert not any(map(is_zero_setting_value, ["10", "0x10", "01", ""]))


@pytest.mark.parametrize(
    ("source", "running", "in_files", "place"),
    [
        ("command line", "on", ["off"], ""),
        ("command line", "off", ["on"], "on the command line"),
        ("default", "on", ["on", "no"], "in 1.conf"),
        ("default", "on", ["off", "on"], ""),
        ("configuration file", "off", ["on"], "in the running server"),
    ],
)
def test_both_the_current_and_the_pending_value_are_checked(source, running, in_files, place):
    entries = [
        ConfigFileSetting(name="fsync", value=value, file=f"{number}.conf") for number, value in enumerate(in_files)
    ]
    obstacle = explain_standby_blocker(
        Configuration(running={"fsync": Setting(value=running, source=source)}, entries=entries)
    )
    assert place in obstacle
    assert bool(obstacle) == bool(place)


def test_the_manual_names_every_setting_that_is_checked():
    page = read_part("postgresql")
    patterns = [re.compile(each.replace("*", ".+")) for each in re.findall(r"`([a-z_]+\*?)`", page)]
    assert [name for name in NAMES if not any(each.fullmatch(name) for each in patterns)] == []
