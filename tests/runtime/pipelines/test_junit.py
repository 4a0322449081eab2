"""Tests parsing of JUnit reports from test runners."""

import pytest

from consensus.model.pipeline_run import CaseCounts
from runtime.pipelines import junit

_PYTEST = b"""<?xml version="1.0" encoding="utf-8"?><testsuites name="pytest tests">
<testsuite name="pytest" errors="0" failures="1" skipped="1" tests="3" time="0.02">
<testcase classname="tests.test_sums" name="test_adds" time="0.001" />
<testcase classname="tests.test_sums" name="test_takes"><failure message="AssertionError: assert 1 == 2">def test
</failure></testcase>
<testcase classname="tests.test_sums" name="test_later"><skipped type="pytest.skip" message="later" /></testcase>
</testsuite></testsuites>"""
_JEST = b"""<testsuites><testsuite><testcase classname="cart" name="cart adds">
<failure>\x1b[31mError: no\x1b[0m &#27;&#x1b;
  at cart.js:3</failure></testcase></testsuite></testsuites>"""
_GO = b"""<testsuite><testcase classname="app" name="TestA"><error></error><system-out>log</system-out></testcase>
</testsuite>"""


@pytest.mark.parametrize(
    ("report", "expected"),
    [
        (
            _PYTEST,
            CaseCounts(
                passed=1,
                failed=1,
                skipped=1,
                failures=["tests.test_sums test_takes: AssertionError: assert 1 == 2"],
            ),
        ),
        (_JEST, CaseCounts(failed=1, failures=["cart adds: Error: no at cart.js:3"])),
        (_GO, CaseCounts(failed=1, failures=["app TestA"])),
        (b"<testsuite/>", CaseCounts()),
    ],
)
def test_a_junit_report_is_parsed(report: bytes, expected: CaseCounts) -> None:
    assert junit.parse_report(report) == expected


@pytest.mark.parametrize(
    ("report", "reason"),
    [
        (b"", "no element found"),
        (b"<testsuite>", "no element found"),
        (b'<!DOCTYPE a [<!ENTITY b "c">]><testsuite/>', "document type declaration"),
    ],
)
def test_invalid_reports_are_rejected(report: bytes, reason: str) -> None:
    with pytest.raises(junit.ReportInvalid, match=reason):
        junit.parse_report(report)


def test_secrets_are_redacted_before_text_is_truncated() -> None:
    token = "t0ken" * 100
    report = f'<testcase name="a"><failure message="no {token}"/></testcase>'.encode()
    assert junit.parse_report(report, lambda text: text.replace(token, "***")).failures == ["a: no ***"]
