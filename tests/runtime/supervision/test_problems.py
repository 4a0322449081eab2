"""Tests when a recurring expected failure is reported as persistent."""

import math

import pytest
import trio

from runtime.supervision.problems import PERSISTENT_AFTER_S, ProblemTracker


@pytest.mark.parametrize("again_s", [1.0, 60.0, 3600.0])
async def test_a_problem_persists_only_while_it_recurs(autojump_clock, again_s):
    problems, began_s = ProblemTracker(), trio.current_time()
    while trio.current_time() < began_s + PERSISTENT_AFTER_S:
        problems.record_failed_attempt("export_failed", "logs", "refused", again_s)
        await trio.sleep(again_s)
        assert not problems.list_persistent()
    problems.record_failed_attempt("export_failed", "logs", "timed out", again_s)
    assert problems.list_persistent() == {"export_failed": ["logs: timed out"]}
    await trio.sleep(2 * again_s + PERSISTENT_AFTER_S)
    problems.record_failed_attempt("export_failed", "logs", "refused", again_s)
    assert not problems.list_persistent()


async def test_intermittent_failures_do_not_persist(autojump_clock):
    problems = ProblemTracker()
    for _ in range(100):
        problems.record_failed_attempt("export_failed", "logs", "refused", 10.0)
        assert not problems.list_persistent()
        await trio.sleep(10)
        problems.clear_problem("export_failed", "logs")


async def test_a_problem_without_retries_stays_until_it_is_resolved(autojump_clock):
    problems = ProblemTracker()
    problems.record_failed_attempt("certificate_unavailable", "", "no key", math.inf)
    assert not problems.list_persistent()
    await trio.sleep(1000 * PERSISTENT_AFTER_S)
    assert problems.list_persistent() == {"certificate_unavailable": ["no key"]}
    problems.clear_problem("certificate_unavailable", "")
    assert not problems.list_persistent()
