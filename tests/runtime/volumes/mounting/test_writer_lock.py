"""Tests that a container waits for earlier writers of its volume to stop, even those the cluster has forgotten.

A regression: PostgreSQL was deleted and deployed again, and for the 10 s of its grace period, two servers ran on one
data directory.
"""

from typing import Any

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from consensus.commands import (
    CreateVolume,
    DeleteApp,
    RemoveTasks,
    RescheduleTasks,
    RestartApp,
    SetNodeStatus,
    StartNode,
)
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import AppSpec
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.task import TaskState
from consensus.model.volume import Volume
from consensus.queries.volumes.single_writer_rule import waits_only_for_task_to_stop
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.local_cluster import FACTS, NODE, LocalCluster
from tests.runtime.test_agent import run_agent
from tests.support.jumping_clock import clock_without_threads

GRACE_S = 9.0


class WatchedEngine(FakeEngine):
    """Containers take their whole grace period to stop. `met` are those that started beside another writer."""

    def __init__(self) -> None:
        super().__init__()
        self.ignores_signal = True
        self.met: list[tuple[str, str]] = []

    async def start(self, engine_id: str) -> None:
        await super().start(engine_id)
        started = self.containers[engine_id]
        for other in self.containers.values():
            if other.status == "running" and other is not started and other.writes & started.writes:
                self.met.append((other.labels["hivemind.app"], started.labels["hivemind.app"]))


@pytest.fixture
def autojump_clock(monkeypatch: pytest.MonkeyPatch) -> MockClock:
    return clock_without_threads(monkeypatch)


@pytest.fixture
async def cluster(level: int) -> LocalCluster:
    cluster = LocalCluster(level=level)
    await cluster.add_node()
    return cluster


@pytest.fixture
def engine() -> WatchedEngine:
    return WatchedEngine()


def make_database_spec(name: str = "pg", replicas: int = 1, **mount: Any) -> AppSpec:
    mounts = [VolumeMount("data", "/data", **mount)]
    return AppSpec(name=name, image="i", replicas=replicas, volumes=mounts, stop_grace_period=GRACE_S)


@pytest.mark.parametrize("successor", ["pg", "other"])
async def test_a_redeployed_app_waits_for_the_deleted_writer(
    cluster: LocalCluster, engine: WatchedEngine, successor: str, autojump_clock: MockClock
) -> None:
    async with run_agent(cluster.agent(engine)):
        (before,) = await cluster.deploy(make_database_spec())
        await trio.sleep(5)
        await cluster.do(DeleteApp("pg"))
        (after,) = await cluster.deploy(make_database_spec(successor))
        await trio.sleep(GRACE_S / 2)
        status = cluster.task(after).status
        assert (status.state, status.restart_count) == (TaskState.STARTING, 0)
        assert status.message == f"waits for the end of {before}, which writes to the same volume"
        # The task starts as soon as the other ends, not at its next retry.
        await trio.sleep(GRACE_S / 2 + 0.3)
        status = cluster.task(after).status
        assert (status.state, status.message, status.restart_count) == (TaskState.RUNNING, "", 0)
    assert not engine.met


@pytest.mark.parametrize("new_daemon", [False, True])
async def test_a_successor_waits_for_the_old_writer_on_a_returning_node(
    cluster: LocalCluster, engine: WatchedEngine, new_daemon: bool, autojump_clock: MockClock
) -> None:
    """The cluster has forgotten the old container, and places its successor on the same node, where the data is."""
    async with run_agent(cluster.agent(engine)):
        (task_id,) = await cluster.deploy(make_database_spec())
        await trio.sleep(5)
        if not new_daemon:
            await _lose_node(cluster, task_id)
            await trio.sleep(2 * GRACE_S)
    if new_daemon:
        await _lose_node(cluster, task_id)
        async with run_agent(cluster.agent(engine)):
            await trio.sleep(2 * GRACE_S)
    (container,) = engine.containers.values()
    assert container.status == "running"
    assert container.labels["hivemind.task"] != task_id
    assert not engine.met


async def _lose_node(cluster: LocalCluster, task_id: str) -> None:
    await cluster.do(SetNodeStatus(node_id=NODE, expected=NodeStatus.READY, status=NodeStatus.LOST))
    await cluster.do(RescheduleTasks(task_ids=[task_id]))
    await cluster.do(StartNode(node_id=NODE, boot_id="b2", facts=FACTS))
    await cluster.place_all()


@pytest.mark.parametrize(
    ("case", "mount", "level"),
    [
        ("shared", {"shared": True}, LEVEL),
        ("read-only", {"read_only": True}, LEVEL),
        ("several replicas", {}, LEVEL),
        ("start first", {}, 2),
        ("memory", {}, LEVEL),
    ],
)
async def test_tasks_without_a_writer_conflict_do_not_wait(
    cluster: LocalCluster, engine: WatchedEngine, case: str, mount: dict[str, bool], autojump_clock: MockClock
) -> None:
    """`start first`: a leader of an older version stops the old task once its successor serves. So the successor must
    not wait for the old task."""
    if case == "memory":
        await cluster.do(CreateVolume(Volume(name="data", type="ephemeral", created_at_s=1.0)))
    spec = make_database_spec(replicas=2 if case == "several replicas" else 1, **mount)
    async with run_agent(cluster.agent(engine)):
        task_ids = await cluster.deploy(spec)
        await trio.sleep(5)
        if case in ("several replicas", "start first"):
            await cluster.do(RestartApp("pg"))
            await cluster.replace(task_ids[0], retire=case == "several replicas")
        else:
            await cluster.do(DeleteApp("pg"))
            await cluster.deploy(replace(spec, name="next"))
        await trio.sleep(GRACE_S / 2)
        running_now = [container for container in engine.containers.values() if container.status == "running"]
        assert len(running_now) == len(task_ids) + 1


async def test_a_successor_prepares_and_reports_which_task_it_waits_for(
    cluster: LocalCluster, engine: WatchedEngine, autojump_clock: MockClock
) -> None:
    """The successor's image is pulled before the old task is stopped. If the pull fails, the old task runs on."""
    async with run_agent(cluster.agent(engine)):
        (before,) = await cluster.deploy(make_database_spec())
        await trio.sleep(5)
        await cluster.do(RestartApp("pg"))
        await cluster.replace(before, retire=False)
        await trio.sleep(5)
        (after,) = (task for task in cluster.fsm.state.list_app_tasks("pg") if task.id != before)
        assert waits_only_for_task_to_stop(after, cluster.task(before))
        assert [container.status for container in engine.containers.values()] == ["running", "created"]
        # If the old task crashes, either it or its successor starts.
        engine.die(engine.by_task(before).engine_id)
        await trio.sleep(5)
        assert [container.status for container in engine.containers.values()].count("running") == 1
        await cluster.do(RemoveTasks([before]))
        await trio.sleep(GRACE_S + 1)
        assert cluster.task(after.id).status.state is TaskState.RUNNING
    assert not engine.met
