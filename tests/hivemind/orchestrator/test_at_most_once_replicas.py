"""Tests that a replica of an at-most-once app (`keep_lost`) ends before its successor starts."""

from typing import Any

import pytest

from consensus import commands as c
from consensus.model.deployment import Change, Deployment, DeploymentStatus
from consensus.model.node import NodeStatus
from consensus.model.task import Task
from consensus.model.update_strategy import Canary, RollingUpdate, Simple, Strategy
from consensus.queries.nodes.drain import RemainingDrainItem, measure_drain_progress
from hivemind.orchestrator.apps import deployment_transitions, replicas, rolling_replacement
from hivemind.orchestrator.nodes import rescheduling
from tests.consensus.making import Feed, running, spec
from tests.hivemind.orchestrator.test_reconcilers import cluster, place_all, serve_all


def _make_cluster_with_app(replicas: int = 2, nodes: int = 3, **more: Any) -> Feed:
    feed = cluster(nodes)
    feed.accepted(c.DeployApp(spec("db", replicas, keep_lost=True, **more)))
    serve_all(feed)
    return feed


def _mark_lost(feed: Feed, node_id: str) -> None:
    feed.accepted(c.SetNodeStatus(node_id, NodeStatus.READY, NodeStatus.LOST))


def _mark_ready(feed: Feed, node_id: str) -> None:
    feed.accepted(c.SetNodeStatus(node_id, NodeStatus.LOST, NodeStatus.READY))


def _reconcile_once(feed: Feed, wall_s: float) -> None:
    """The leader's work, and that of the agents that are there. No slot may have two replicas that may run."""
    for name in ("lost", "rollout", "replicas", "rolling"):
        plans = {
            "lost": lambda: rescheduling.plan(feed.state, wall_s),
            "rollout": lambda: deployment_transitions.plan_transitions(feed.state, wall_s),
            "replicas": lambda: replicas.plan(feed.state, ["db"]),
            "rolling": lambda: rolling_replacement.plan(feed.state, ["db"]),
        }
        feed.accepted(*plans[name]())  # type: ignore[arg-type]
    place_all(feed)
    slots = [task.slot for task in feed.tasks("db") if task.node_id is not None]
    assert len(set(slots)) == len(slots), "two may run"
    for task in feed.tasks("db"):
        if task.node_id is None or not feed.state.nodes[task.node_id].tasks_count_as_alive:
            continue
        if not task.wanted:
            feed.accepted(c.ReportTasks(task.node_id, [], [task.id]))
        elif not task.serving:
            feed.report(running(), task.id)


def _reconcile_repeatedly(feed: Feed, after_s: float = 60.0, count: int = 25) -> None:
    for _ in range(count):
        _reconcile_once(feed, 1000.0 + feed.fsm.index + after_s)


def _list_task_images(feed: Feed) -> list[str]:
    return [feed.state.resolve_task_spec(task).image for task in feed.tasks("db") if task.wanted]


def _start_deployment(feed: Feed, strategy: Strategy) -> Deployment:
    feed.accepted(c.CreateDeployment("db", Change(image="new"), strategy, execute=True))
    return next(iter(feed.state.deployments.values()))


def _find_task_on(feed: Feed, node_id: str) -> Task:
    return next(task for task in feed.tasks("db") if task.node_id == node_id)


def test_restarts_and_drains_stop_the_old_replica_first() -> None:
    """Both once ran until the new one served."""
    feed = _make_cluster_with_app()
    before = {task.id for task in feed.tasks("db")}
    feed.accepted(c.RestartApp("db"))
    _reconcile_repeatedly(feed)
    assert not before & {task.id for task in feed.tasks("db")}
    drained = str(feed.tasks("db")[0].node_id)
    feed.accepted(c.SetMaintenance(drained, enable=True, drain=True))
    _reconcile_repeatedly(feed)
    assert not list(feed.state.list_node_tasks(drained))
    assert len(_list_task_images(feed)) == 2


def test_a_drain_stops_only_replicas_that_min_available_does_not_need() -> None:
    """The only replica was once stopped in spite of `min_available`."""
    feed = _make_cluster_with_app(1, min_available=1)
    (task,) = feed.tasks("db")
    drained = str(task.node_id)
    feed.accepted(c.SetMaintenance(drained, enable=True, drain=True))
    _reconcile_repeatedly(feed)
    assert feed.tasks("db") == [task]
    progress = measure_drain_progress(feed.state, feed.state.nodes[drained])
    assert progress is not None
    assert progress.remaining == [
        RemainingDrainItem(
            task.id,
            "db",
            "it must not run twice and so would stop first, but min_available (1) does not allow that; more replicas,"
            " a lower min_available, or a restart of the app move it",
            blocked=True,
        )
    ]
    # A second one is enough, and the first one goes.
    feed.accepted(c.ScaleApp("db", 2))
    _reconcile_repeatedly(feed)
    assert not list(feed.state.list_node_tasks(drained))
    assert len(_list_task_images(feed)) == 2


def test_a_restart_unblocks_a_drain() -> None:
    feed = _make_cluster_with_app(1, min_available="100%")
    drained = str(feed.tasks("db")[0].node_id)
    feed.accepted(c.SetMaintenance(drained, enable=True, drain=True))
    _reconcile_repeatedly(feed)
    assert list(feed.state.list_node_tasks(drained))
    feed.accepted(c.RestartApp("db"))
    _reconcile_repeatedly(feed)
    assert not list(feed.state.list_node_tasks(drained))
    assert len(_list_task_images(feed)) == 1


@pytest.mark.parametrize("strategy", [Simple(), RollingUpdate(), RollingUpdate(max_unavailable=1), Canary(interval=1)])
def test_a_rollout_waits_for_a_lost_node(strategy: Strategy) -> None:
    """The successor once began while the old replica may still have been running there."""
    feed = _make_cluster_with_app()
    gone = str(feed.tasks("db")[0].node_id)
    _mark_lost(feed, gone)
    deployment = _start_deployment(feed, strategy)
    _reconcile_repeatedly(feed)
    assert feed.state.deployments[deployment.id].status is DeploymentStatus.IN_PROGRESS
    assert _find_task_on(feed, gone).slot in {task.slot for task in feed.tasks("db")}
    _mark_ready(feed, gone)
    _reconcile_repeatedly(feed)
    assert feed.state.deployments[deployment.id].status is DeploymentStatus.COMPLETED
    assert _list_task_images(feed) == ["new", "new"]


def test_a_rollout_fails_if_the_node_does_not_return() -> None:
    feed = _make_cluster_with_app()
    gone = str(feed.tasks("db")[0].node_id)
    _mark_lost(feed, gone)
    deployment = _start_deployment(feed, Simple(progress_deadline="5m"))
    _reconcile_repeatedly(feed)
    _reconcile_repeatedly(feed, after_s=400)
    _reconcile_repeatedly(feed, after_s=800)
    _reconcile_repeatedly(feed, after_s=1200)
    ended = feed.state.deployments[deployment.id]
    assert ended.status is DeploymentStatus.ROLLED_BACK
    assert ended.message == "the old replicas have not stopped, no progress for 300 s; 1 of 2 old replicas fail, too"
    assert _list_task_images(feed) == ["busybox"]
    feed.accepted(c.RemoveNode(gone, force=True))
    _reconcile_repeatedly(feed)
    assert _list_task_images(feed) == ["busybox", "busybox"]


def test_scaling_uses_no_slot_whose_replica_may_still_run() -> None:
    feed = _make_cluster_with_app(3)
    gone = str(feed.tasks("db")[-1].node_id)
    _mark_lost(feed, gone)
    feed.accepted(c.ScaleApp("db", 2), c.ScaleApp("db", 3))
    _reconcile_repeatedly(feed)
    assert len(_list_task_images(feed)) == 3
    feed.accepted(c.DeleteApp("db"))
    _reconcile_repeatedly(feed, count=3)
    assert not feed.tasks("db")
