"""Tests the messages, events and alerts of preemption."""

import pytest

from consensus import commands as c
from consensus.log.feature_levels import LEVEL, compute_required_feature_level
from consensus.model.task_wait_reasons import AwaitsRoom
from hivemind.orchestrator.alerts import failure_alerts
from hivemind.orchestrator.apps import replicas
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from tests.consensus.making import Feed, running, spec

IDLE = NodeLoadAndCoordinates()


def cluster(level: int = LEVEL) -> Feed:
    """One node, full of tasks with low priority."""
    feed = Feed(level=level)
    feed.add_nodes(1, cpu=2.0)
    feed.accepted(c.DeployApp(spec("low", 3, cpu=1, priority_class="low-priority")))
    reconcile_until_stable(feed)
    return feed


def reconcile_until_stable(feed: Feed) -> None:
    """Plan until nothing is left to do. Placed tasks begin to serve."""
    for _ in range(4):
        feed.accepted(*replicas.plan(feed.state, feed.state.apps), *placement.plan(feed.state, IDLE))
        for task in list(feed.state.tasks.values()):
            if task.wanted and task.node_id is not None and not task.serving:
                feed.report(running(), task.id)


@pytest.mark.parametrize("level", [2, LEVEL])
def test_messages_name_both_sides_and_preempted_tasks_come_back(level: int) -> None:
    feed = cluster(level)
    feed.accepted(c.DeployApp(spec("vip", 1, cpu=2, priority_class="high-priority")))
    before = feed.fsm.events.newest
    reconcile_until_stable(feed)

    gone = [task for task in feed.tasks("low") if not task.wanted]
    words = "preempted: it makes room for vip, which is more important"
    assert [task.placement_message for task in gone] == [words] * 2
    events = [event.data for event in feed.fsm.events.read_after(before) if event.type == "container_preempted"]  # type: ignore[union-attr]
    assert [(data["id"], data["message"]) for data in events] == [(task.id, words) for task in gone]
    (vip,) = feed.tasks("vip")
    assert vip.placement_message == "waits for room on n1, where less important replicas stop"
    assert vip.waits_for == (AwaitsRoom("n1") if level == LEVEL else None)
    # It has a place as soon as they have stopped: that is no alert.
    alerts = failure_alerts.plan_failure_alerts(feed.state, ["low", "vip"], 2000.0)
    assert [one.alert.id for one in alerts if isinstance(one, c.RaiseAlert)] == ["app-failing.low"]
    assert placement.plan(feed.state, IDLE) == []

    # What the first one leaves is kept for it: its own successor would only be preempted again.
    feed.accepted(c.ReportTasks("n1", [], [gone[0].id]))
    assert placement.plan(feed.state, IDLE) == []
    feed.accepted(c.ReportTasks("n1", [], [gone[1].id]))
    reconcile_until_stable(feed)
    (vip,) = feed.tasks("vip")
    assert (vip.node_id, vip.placement_message, vip.waits_for, vip.serving) == ("n1", "", None, True)
    assert sum(task.serving for task in feed.tasks("low")) == 1
    feed.accepted(c.DeleteApp("vip"), c.ReportTasks("n1", [], [vip.id]))
    reconcile_until_stable(feed)
    assert sum(task.serving for task in feed.tasks("low")) == len(feed.tasks("low")) == 3


def test_a_task_that_waits_for_capacity_keeps_its_message_while_others_are_placed() -> None:
    feed = cluster()
    feed.accepted(c.DeployApp(spec("vip", 1, cpu=2, priority_class="high-priority")))
    reconcile_until_stable(feed)
    feed.accepted(c.DeployApp(spec("idle", 1, priority_class="low-priority")))
    (command,) = placement.plan(feed.state, IDLE)
    assert isinstance(command, c.PlaceTasks)
    assert [one.task_id for one in command.placements] == [task.id for task in feed.tasks("idle")]


def test_the_cause_is_omitted_while_older_nodes_are_in_the_cluster() -> None:
    feed = cluster(level=1)
    feed.accepted(c.DeployApp(spec("vip", 1, cpu=2, priority_class="high-priority")))
    gone = [command for command in placement.plan(feed.state, IDLE) if isinstance(command, c.RemoveTasks)]
    assert [(len(command.task_ids), compute_required_feature_level(command)) for command in gone] == [(2, 1)]
