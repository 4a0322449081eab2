"""Tests the status of an app, derived from the status of its replicas."""

import pytest
from msgspec.structs import replace

from api.views.app import make_app_item
from api.views.container import make_container_item
from consensus import commands as c
from consensus.model.node import NodeStatus
from consensus.model.task import Health, TaskState, TaskStatus
from tests.consensus.making import Feed, running, spec

FAILED = TaskStatus(state=TaskState.FAILED, message="exited with code 3; given up after 2 restarts", final=True)
COMPLETED = TaskStatus(state=TaskState.COMPLETED, exit_code=0, final=True)
WRONG_PORT = "nothing listens on 8080 in web-1; it listens on 80"
STARTING = TaskStatus(state=TaskState.STARTING)


@pytest.mark.parametrize(
    ("replicas", "status"),
    [
        ((running(), running()), "running"),
        ((running(), STARTING), "deploying"),
        ((running(), FAILED), "degraded"),
        ((STARTING, FAILED), "failed"),
        ((replace(running(health=Health.UNREADY), message=WRONG_PORT),), "failed"),
        ((replace(running(health=Health.DEGRADED), message=WRONG_PORT),), "degraded"),
        ((COMPLETED, STARTING), "deploying"),
        ((COMPLETED, COMPLETED), "completed"),
        ((), "scaled_down"),
    ],
)
def test_the_status_of_an_app_is_derived_from_its_replicas(replicas: tuple[TaskStatus, ...], status: str) -> None:
    """An app whose replicas have all ended is not `deploying`."""
    feed = Feed()
    feed.add_nodes(1)
    feed.accepted(c.DeployApp(spec("web", len(replicas))))
    feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1") for task in feed.tasks()]))
    for task, reported in zip(feed.tasks(), replicas, strict=True):
        feed.report(reported, task.id)
    assert make_app_item(feed.state, feed.state.apps["web"]).status == status


def test_replicas_on_a_lost_node_have_an_unknown_status() -> None:
    """With `keep_lost` or `reschedule_after` they stay assigned to the lost node."""
    feed = Feed()
    feed.add_nodes(2)
    feed.accepted(c.DeployApp(spec("web", 2, keep_lost=True)))
    first, second = feed.tasks()
    feed.accepted(c.PlaceTasks([c.Placement(first.id, "n1"), c.Placement(second.id, "n2")]))
    feed.report(running(), first.id)
    feed.report(running(), second.id)
    feed.accepted(c.SetNodeStatus("n2", NodeStatus.READY, NodeStatus.LOST))
    item = make_app_item(feed.state, feed.state.apps["web"])
    assert (item.status, item.running_replicas) == ("degraded", 1)
    seen, unseen = (make_container_item(feed.state, task) for task in feed.tasks())
    assert (seen.status, seen.health.status, seen.message) == ("running", "healthy", "")
    assert (unseen.status, unseen.health.status, unseen.message) == ("unknown", "unknown", "node n2 is lost")


def test_replicas_on_a_node_that_restarts_have_an_unknown_status() -> None:
    """The machine may be off."""
    feed = Feed()
    feed.add_nodes(1)
    feed.accepted(c.DeployApp(spec("web", 1)))
    feed.accepted(c.PlaceTasks([c.Placement(feed.tasks()[0].id, "n1")]))
    feed.report(running(), feed.tasks()[0].id)
    feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.RESTARTING))
    item, unseen = make_app_item(feed.state, feed.state.apps["web"]), make_container_item(feed.state, feed.tasks()[0])
    assert (item.status, item.running_replicas) == ("unknown", 0)
    assert (unseen.status, unseen.health.status, unseen.message) == ("unknown", "unknown", "node n1 is restarting")
