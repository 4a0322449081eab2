"""Tests the alerts about restore tests that fail to start the stack or are skipped."""

from consensus import commands as c
from consensus.model.alert import AlertKind
from consensus.model.backup_policy import StackBackupSettings
from consensus.model.clone import RestoreTestResult
from tests.consensus.apply.overlaps import make_cluster

PASSED, SKIPPED = RestoreTestResult("passed"), RestoreTestResult("skipped", "no node has 9 GiB to spare")
BROKEN = RestoreTestResult("data_verified", "web exits", has_failed_start=True)


def run_tests(*results):
    """Return the alert's message after each result."""
    site, messages = make_cluster(), []
    site.accepted(c.SetStackBackupSettings("default", StackBackupSettings(schedule="@daily")))
    for result in results:
        site.accepted(c.BeginRestoreTest("default"))
        site.accepted(c.EndRestoreTest("default", site.state.stack_backups["default"].tests.namespace, result))
        alert = site.state.alerts.get(AlertKind.RESTORE_TEST_FAILED.get_lifecycle_id("default"))
        messages.append("" if alert is None else alert.message)
    return messages


def test_a_start_failure_is_reported_only_if_an_earlier_restore_test_started_the_stack():
    never, passed, broken, repaired = run_tests(BROKEN, PASSED, BROKEN, PASSED)
    assert (never, passed, repaired) == ("", "", "")
    assert "no longer does: web exits" in broken


def test_two_weeks_of_skipped_tests_are_reported():
    *earlier, last, verified = run_tests(SKIPPED, PASSED, *[SKIPPED] * 14, RestoreTestResult("data_verified"))
    assert not any([*earlier, verified])
    assert SKIPPED.message in last
