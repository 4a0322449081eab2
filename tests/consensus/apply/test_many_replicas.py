"""Tests that each log entry creates or removes a limited number of tasks, so that apps with many replicas do not block
the event loop. The leader proposes the rest in further entries.
"""

import pytest

from consensus import commands as c
from consensus.apply.app import MAX_TASKS_PER_COMMAND
from consensus.outcomes import Deployed, Scaled
from hivemind.orchestrator.apps import replicas
from hivemind.orchestrator.batches import TASKS_PER_COMMAND
from tests.consensus.making import Feed, spec

MANY = 1300


def apply_remaining_plans(feed: Feed) -> list[int]:
    """Apply the leader's plans until nothing is left to do; return the number of replicas in each command."""
    sizes = []
    while plan := replicas.plan(feed.state, {"web"}):
        for command in plan:
            sizes.append(len(command.slots if isinstance(command, c.CreateTasks) else command.task_ids))
        feed.accepted(*plan)
    return sizes


def in_slices(count: int) -> list[int]:
    return [min(TASKS_PER_COMMAND, count - done) for done in range(0, count, TASKS_PER_COMMAND)]


def list_wanted_slots(feed: Feed) -> list[int]:
    return sorted(task.slot for task in feed.tasks() if task.wanted)


@pytest.mark.slow
def test_many_replicas_are_created_scaled_and_deleted_in_batches() -> None:
    feed = Feed()
    feed.add_nodes(1)
    outcome = feed(c.DeployApp(spec("web", MANY)))
    assert isinstance(outcome, Deployed)
    assert len(outcome.task_ids) == len(list_wanted_slots(feed)) == MAX_TASKS_PER_COMMAND
    assert apply_remaining_plans(feed) == in_slices(MANY - MAX_TASKS_PER_COMMAND)
    assert list_wanted_slots(feed) == list(range(1, MANY + 1))
    outcome = feed(c.ScaleApp("web", 0))
    assert isinstance(outcome, Scaled)
    assert (outcome.removed, outcome.new_replicas) == ([], 0)
    assert apply_remaining_plans(feed) == in_slices(MANY)
    assert list_wanted_slots(feed) == []
    feed.accepted(c.ScaleApp("web", MANY))
    assert apply_remaining_plans(feed) == in_slices(MANY)
    feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1") for task in feed.tasks()]))
    feed.accepted(c.DeleteApp("web"))
    assert len(list_wanted_slots(feed)) == MANY - MAX_TASKS_PER_COMMAND
    assert apply_remaining_plans(feed) == in_slices(MANY - MAX_TASKS_PER_COMMAND)
    assert list_wanted_slots(feed) == []
