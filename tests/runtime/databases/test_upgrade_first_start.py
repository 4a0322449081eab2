"""Tests when the first start after a database upgrade is complete, and when it may be rolled back."""

import itertools

import pytest

from consensus.model.task import Health, Task, TaskState, TaskStatus
from runtime.databases.upgrade_first_start import START_TIMEOUT_S, evaluate_first_start

RUNS = {"state": TaskState.RUNNING, "health": Health.NONE}


def evaluate_task_start(has_opened, waited_s=0.0, **status):
    task = Task(id="db.1", app="db", slot=1, revision=1, generation=0, created_at_s=0.0, status=TaskStatus(**status))
    return evaluate_first_start([task], is_stopped=False, has_opened=has_opened, waited_s=waited_s)


@pytest.mark.parametrize(
    ("has_opened", "waited_s", "status", "verdict"),
    [
        # Without a health check, a container serves before its server has read its settings.
        (False, 0, RUNS, "wait"),
        (False, START_TIMEOUT_S, RUNS, "failed"),
        (False, 0, {**RUNS, "restart_count": 1}, "failed"),
        (False, 0, {"state": TaskState.FAILED}, "failed"),
        (False, START_TIMEOUT_S, {}, "failed"),
        (True, 0, RUNS, "serving"),
        (True, 0, {**RUNS, "health": Health.STARTING}, "wait"),
        (True, 0, {**RUNS, "health": Health.UNHEALTHY}, "unhealthy"),
        (None, 0, {"state": TaskState.FAILED}, "wait"),
    ],
)
def test_first_start_outcomes_are_classified(has_opened, waited_s, status, verdict):
    assert evaluate_task_start(has_opened, waited_s, **status) == verdict


def test_every_start_ends_and_data_that_may_have_commits_is_never_rolled_back():
    for has_opened, state, health, count in itertools.product((True, None), TaskState, Health, (0, 3)):
        assert evaluate_task_start(has_opened, state=state, health=health, restart_count=count) != "failed"
        assert evaluate_task_start(has_opened, START_TIMEOUT_S, state=state, health=health, restart_count=count) in (
            "serving",
            "unhealthy",
        )
