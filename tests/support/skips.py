"""With ``--require-all``, a skipped test fails, unless it is listed as not applicable."""

from collections.abc import Generator
from fnmatch import fnmatchcase

import pytest

NOT_APPLICABLE = {
    "tests/conformance/test_operations.py::test_an_operation_listed_as_missing_*": "got empty parameter set",
    "tests/integration/test_project_folder.py::test_directories_hide_*": "the process engine has no images",
    "tests/runtime/proxy/test_driver.py::test_a_new_haproxy_version_takes_over": "a script starts that HAProxy",
    "tests/runtime/proxy/test_http2.py::test_a_grpc_stream_that_the_server_ends_*": "older versions cancel",
    "tests/runtime/proxy/test_messages.py::test_a_truncated_response_*": "HAProxy 3 ends a response",
    "tests/hivemind/certificates/test_lego.py::test_a_provider_that_debians_*": "this lego has the provider",
}
"""Patterns of tests → the beginning of the one reason for which they may be skipped. A missing program never belongs
here: only cases that are empty, or make no sense with the engine or the version of a program under test."""


def get_reason(report: pytest.TestReport | pytest.CollectReport) -> str:
    assert isinstance(report.longrepr, tuple), "pytest gives a skipped report its file, line and reason"
    return report.longrepr[2].removeprefix("Skipped: ")


def is_not_applicable(test: str, reason: str) -> bool:
    return any(fnmatchcase(test, pattern) and reason.startswith(start) for pattern, start in NOT_APPLICABLE.items())


class NoSkips:
    """A pytest plugin. It covers `pytest.skip` in tests, fixtures and modules, and the markers `skip` and `skipif`."""

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        _fail_if_skipped(report)
        return report

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_make_collect_report(self) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        report = yield
        _fail_if_skipped(report)
        return report


def _fail_if_skipped(report: pytest.TestReport | pytest.CollectReport) -> None:
    # pytest reports an expected failure as skipped, although the test ran.
    if report.skipped and not hasattr(report, "wasxfail") and not is_not_applicable(report.nodeid, get_reason(report)):
        report.longrepr = f"skipped with --require-all: {get_reason(report)} (see tests/support/skips.py)"
        report.outcome = "failed"
