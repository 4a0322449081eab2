"""Prints a traceback as soon as its test fails, since a long run may be stopped before its summary."""

import pytest


class EarlyFailures:
    """A pytest plugin for the main process. The summary still has each failure, with its captured output."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            writer = self._config.get_terminal_writer()
            writer.line()
            writer.sep("_", f"{report.nodeid} failed in its {report.when}")
            writer.line(report.longreprtext)
            writer.flush()
