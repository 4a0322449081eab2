"""Tests that an app's old and new replica never write to the same volume at once, unless it is shared.

The fault was found with PostgreSQL, updated while clients wrote: the new server ran beside the old one for 12 s, and no
acknowledged row was left.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.deployment import Change, DeploymentStatus
from consensus.model.job import JobSpec
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.task import Task, TaskState, TaskStatus
from consensus.model.task_wait_reasons import AwaitsWriter, format_wait_reason
from consensus.model.update_strategy import BlueGreen, Canary, RollingUpdate, Simple, Strategy
from consensus.model.volume import Volume
from consensus.outcomes import Refusal
from consensus.queries.nodes.drain import measure_drain_progress
from consensus.queries.volumes.single_writer_rule import find_contested_volume, map_blocking_writers
from hivemind.orchestrator.apps import deployment_transitions, global_apps, replicas, rolling_replacement
from hivemind.orchestrator.nodes import rescheduling
from tests.consensus.making import Feed, running, spec
from tests.hivemind.orchestrator.test_reconcilers import place_all

NFS = {"type": "nfs", "server": "nas", "path": "/data"}


def make_cluster_with_writer(replicas: int = 1, *, volume: dict[str, Any] | None = None, **more: Any) -> Feed:
    """App `pg` that writes to volume `data`, on three nodes."""
    feed = Feed()
    feed.accepted(*(c.ReportPaths(node, f"{node}-1", {"/srv": True}) for node in feed.add_nodes(3)))
    if volume is not None:
        feed.accepted(c.CreateVolume(Volume(name="data", created_at_s=1.0, **volume)))
    mount = VolumeMount("data", "/data", shared=more.pop("shared", None))
    feed.accepted(c.DeployApp(spec("pg", replicas, volumes=[mount], **more)))
    run_reconcile_rounds(feed, alone=False)
    return feed


def run_reconcile_rounds(feed: Feed, count: int = 30, *, alone: bool = True, after_s: float = 60.0) -> int:
    """Run the leader and the agents of live nodes. Returns the lowest number of serving replicas."""
    least = 99
    for _ in range(count):
        wall_s = 1000.0 + feed.fsm.index + after_s
        for plan in (
            lambda: rescheduling.plan(feed.state, wall_s),  # noqa: B023
            lambda: global_apps.plan_global_app_nodes(feed.state, feed.state.apps),
            lambda: deployment_transitions.plan_transitions(feed.state, wall_s),  # noqa: B023
            lambda: replicas.plan(feed.state, [*feed.state.apps, "pg"]),
            lambda: rolling_replacement.plan(feed.state, feed.state.apps),
        ):
            feed.accepted(*plan())  # type: ignore[operator]
        place_all(feed)
        least = min(least, sum(map(feed.state.serves, feed.state.tasks.values())))
        for task in list(feed.state.tasks.values()):
            if task.node_id is not None and feed.state.nodes[task.node_id].tasks_count_as_alive:
                _run_agent_step(feed, task)
        if alone:
            everywhere = feed.state.volumes["data"].type == "nfs"
            started = [task for task in feed.state.tasks.values() if task.status.engine_id is not None]
            where = ["nas" if everywhere else task.node_id for task in started]
            assert len(set(where)) == len(where), "two write"
    return least


def _run_agent_step(feed: Feed, task: Task) -> None:
    """The agent's next step. It starts a writer of a volume only after the other writer on its node has ended."""
    if not task.wanted:
        feed.accepted(c.ReportTasks(str(task.node_id), [], [task.id]))
    elif feed.state.resolve_task_spec(task).image == "bad":
        feed.report(TaskStatus(state=TaskState.FAILED, restart_count=2), task.id)
    elif not task.serving:
        here = [other for other in feed.state.list_node_tasks(str(task.node_id)) if other.status.engine_id is not None]
        other = next((other for other in here if find_contested_volume(feed.state, task, other)), None)
        if other is None:
            feed.report(running(), task.id)
        else:
            wait = AwaitsWriter(other.id)
            feed.report(TaskStatus(state=TaskState.STARTING, message=format_wait_reason(wait)), task.id)


def get_only_task(feed: Feed, app: str = "pg") -> Task:
    (task,) = feed.tasks(app)
    assert task.serving, task
    return task


@pytest.mark.parametrize("volume", [None, NFS, {"type": "hostpath", "path": "/srv"}])
def test_a_restart_never_overlaps_two_writers(volume: dict[str, Any] | None) -> None:
    feed = make_cluster_with_writer(volume=volume)
    before = get_only_task(feed)
    feed.accepted(c.RestartApp("pg"))
    assert run_reconcile_rounds(feed) == 0
    assert get_only_task(feed).id != before.id


@pytest.mark.parametrize(
    "strategy", [None, Simple(), RollingUpdate(max_unavailable=1), RollingUpdate(max_surge=1, max_unavailable=0)]
)
@pytest.mark.parametrize("image", ["new", "bad"])
def test_an_update_never_overlaps_two_writers(strategy: Strategy | None, image: str) -> None:
    feed = make_cluster_with_writer()
    feed.accepted(c.CreateDeployment("pg", Change(image=image), strategy, execute=True))
    least = run_reconcile_rounds(feed, 40)
    (deployment,) = feed.state.deployments.values()
    good = image == "new"
    assert deployment.status is (DeploymentStatus.COMPLETED if good else DeploymentStatus.ROLLED_BACK)
    assert feed.state.resolve_task_spec(get_only_task(feed)).image == ("new" if good else "busybox")
    if strategy is None:
        assert least == (0 if good else 1), "a bad image must not end the one that serves"


def test_no_replica_stops_for_a_successor_without_a_node() -> None:
    feed = make_cluster_with_writer()
    before = get_only_task(feed)
    large = replace(feed.state.apps["pg"].spec, resources=spec(cpu=1000).resources)
    feed.accepted(c.CreateDeployment("pg", Change(spec=large), execute=True))
    assert run_reconcile_rounds(feed) == 1
    assert get_only_task(feed) == before


def test_a_successor_reuses_the_capacity_of_its_predecessor() -> None:
    feed = make_cluster_with_writer(cpu=5.0)
    feed.accepted(c.RestartApp("pg"))
    run_reconcile_rounds(feed)
    assert get_only_task(feed).generation == 2


def test_a_drain_leaves_replicas_with_local_volumes() -> None:
    feed = make_cluster_with_writer()
    task = get_only_task(feed)
    drained = str(task.node_id)
    feed.accepted(c.SetMaintenance(drained, enable=True, drain=True))
    assert run_reconcile_rounds(feed) == 1
    progress = measure_drain_progress(feed.state, feed.state.nodes[drained])
    assert progress is not None
    (remaining,) = progress.remaining
    assert remaining.blocked
    assert f"the data of volume data is on node {drained}" in remaining.message
    feed.accepted(c.SetMaintenance(drained, enable=False))
    assert run_reconcile_rounds(feed) == 1
    assert get_only_task(feed) == task


def test_a_drain_moves_replicas_with_network_volumes() -> None:
    feed = make_cluster_with_writer(volume=NFS)
    drained = str(get_only_task(feed).node_id)
    feed.accepted(c.SetMaintenance(drained, enable=True, drain=True))
    run_reconcile_rounds(feed)
    assert get_only_task(feed).node_id != drained


def test_a_drain_respects_min_available() -> None:
    feed = make_cluster_with_writer(volume=NFS, min_available=1)
    task = get_only_task(feed)
    feed.accepted(c.SetMaintenance(str(task.node_id), enable=True, drain=True))
    assert run_reconcile_rounds(feed) == 1
    assert get_only_task(feed) == task


@pytest.mark.parametrize(
    ("more", "moves"), [({}, False), ({"shared": True}, True), ({"reschedule_after": "30s"}, True)]
)
def test_the_writer_on_a_lost_node_is_replaced_only_when_safe(more: dict[str, Any], moves: bool) -> None:
    """The replica may be cut off, still write to the server, and cannot be stopped."""
    feed = make_cluster_with_writer(volume=NFS, **more)
    task = get_only_task(feed)
    feed.accepted(c.SetNodeStatus(str(task.node_id), NodeStatus.READY, NodeStatus.LOST))
    run_reconcile_rounds(feed, alone="shared" not in more)
    assert (get_only_task(feed).node_id == task.node_id) is not moves
    feed.accepted(c.RemoveNode(str(task.node_id), force=True))
    run_reconcile_rounds(feed)
    assert get_only_task(feed).node_id != task.node_id


@pytest.mark.parametrize("volume", [None, NFS])
def test_a_new_app_waits_for_the_writer_of_a_deleted_app(volume: dict[str, Any] | None) -> None:
    feed = make_cluster_with_writer(volume=volume)
    before = get_only_task(feed)
    feed.accepted(c.DeleteApp("pg"))
    feed.accepted(c.DeployApp(spec("next", volumes=[VolumeMount("data", "/data")])))
    (task,) = feed.tasks("next")
    run_reconcile_rounds(feed)
    assert get_only_task(feed, "next").id == task.id
    assert before.id not in feed.state.tasks


def test_a_job_waits_for_the_writer_of_a_deleted_app() -> None:
    feed = make_cluster_with_writer()
    before = get_only_task(feed)
    feed.accepted(c.DeleteApp("pg"))
    feed.accepted(c.CreateJob(JobSpec(name="dump", image="i", volumes=[VolumeMount("data", "/data")])))
    place_all(feed)
    (task,) = feed.tasks("dump")
    assert map_blocking_writers(feed.state, [task])[task.id].id == before.id
    run_reconcile_rounds(feed)
    assert get_only_task(feed, "dump").id == task.id


def test_different_apps_share_a_volume() -> None:
    """Compose files do so for an app and a second one that processes its files."""
    feed = make_cluster_with_writer()
    feed.accepted(c.DeployApp(spec("cron", volumes=[VolumeMount("data", "/data")])))
    run_reconcile_rounds(feed, alone=False)
    assert get_only_task(feed, "cron").node_id == get_only_task(feed).node_id


@pytest.mark.parametrize(("replicas", "more"), [(3, {}), (1, {"shared": True})])
def test_apps_that_share_a_volume_are_updated_without_downtime(replicas: int, more: dict[str, Any]) -> None:
    feed = make_cluster_with_writer(replicas, **more)
    feed.accepted(c.RestartApp("pg"))
    assert run_reconcile_rounds(feed, alone=False) == replicas
    assert {task.generation for task in feed.tasks("pg")} == {2}


def test_a_global_app_is_updated_node_by_node() -> None:
    feed = make_cluster_with_writer(mode="global")
    feed.accepted(c.RestartApp("pg"))
    assert run_reconcile_rounds(feed) == 2
    assert {task.generation for task in feed.tasks("pg")} == {2}


@pytest.mark.parametrize("strategy", [BlueGreen(), Canary(), RollingUpdate(order="start-first")])
def test_a_strategy_that_needs_two_writers_is_refused(strategy: Strategy) -> None:
    update = c.CreateDeployment("pg", Change(image="new"), strategy, execute=True)
    refusal = make_cluster_with_writer()(update)
    assert isinstance(refusal, Refusal)
    assert refusal.message.startswith(
        f"update_strategy.{strategy.setting_that_overlaps_replicas} runs old and new replicas"
    )
    assert "shared: true where the volume is mounted" in refusal.message
    for several in (make_cluster_with_writer(3), make_cluster_with_writer(shared=True)):
        several.accepted(update)
        run_reconcile_rounds(several, alone=False)


def test_a_cluster_with_older_nodes_decides_like_the_older_version() -> None:
    feed = Feed(level=2)
    feed.add_nodes(1)
    feed.accepted(c.DeployApp(spec("pg", volumes=[VolumeMount("data", "/data")])))
    feed.accepted(c.CreateDeployment("pg", Change(image="new"), BlueGreen(), execute=True))


def test_apps_with_an_unshared_volume_cannot_be_scaled() -> None:
    feed = make_cluster_with_writer(shared=False)
    for command in (c.ScaleApp("pg", 2), c.CreateDeployment("pg", Change(replicas=2), execute=True)):
        refusal = feed(command)
        assert isinstance(refusal, Refusal)
        assert refusal.message.startswith("replicas: expected 1 at most, got 2: volume 'data' of app 'pg'")
    feed.accepted(c.ScaleApp("pg", 0), c.ScaleApp("pg", 1))


def test_the_clock_of_the_deploying_node_does_not_matter() -> None:
    """A clock ahead of the others once made later replicas count as those of an earlier app with the same name."""
    feed = make_cluster_with_writer()
    feed.accepted(c.DeleteApp("pg"))
    run_reconcile_rounds(feed, 3)
    feed(c.DeployApp(spec("pg", volumes=[VolumeMount("data", "/data")])), time_s=10_000.0)
    for _ in range(2):
        run_reconcile_rounds(feed)
        feed.accepted(c.RestartApp("pg"))
    run_reconcile_rounds(feed)
    assert get_only_task(feed).generation == 3
