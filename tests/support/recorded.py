"""Reads values that tests have recorded by pytest's `record_property`, also in xdist workers, for the final summary."""

from collections.abc import Iterator

import pytest


def recorded(reporter: pytest.TerminalReporter) -> Iterator[tuple[str, str]]:
    """The name and value of every recorded property, in the order in which the tests ended."""
    for reports in reporter.stats.values():
        for report in reports:
            # The teardown report is a test's last one, and has all of its properties.
            if getattr(report, "when", None) == "teardown":
                yield from ((name, str(value)) for name, value in report.user_properties)
