"""Replicas with init containers and sidecars: the order of their containers, and what survives which failure."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from consensus.commands import DeleteApp, RemoveTasks, RestartApp
from consensus.model.app_spec import AppSpec
from consensus.model.health_check import HealthCheck
from consensus.model.mounts import VolumeMount
from consensus.model.restart_policy import RestartPolicy
from consensus.model.side_container import SideContainer
from consensus.model.task import Health, Task, TaskState
from consensus.queries.volumes.single_writer_rule import waits_only_for_task_to_stop
from runtime.agent import Agent
from runtime.engine.base import HOLDER_IMAGE, ContainerState
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.local_cluster import LocalCluster
from tests.support.jumping_clock import clock_without_threads

INITS = [SideContainer(name="fetch", image="fetch:1"), SideContainer(name="migrate", image="migrate:1")]
SIDECARS = [SideContainer(name="proxy", image="proxy:1"), SideContainer(name="metrics", image="metrics:1")]
WEB = AppSpec(name="web", image="web:1", init_containers=INITS, sidecars=SIDECARS)
UP = {HOLDER_IMAGE: "running", "fetch:1": "exited", "migrate:1": "exited"} | dict.fromkeys(
    ("proxy:1", "metrics:1", "web:1"), "running"
)


@asynccontextmanager
async def running(agent: Agent) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:
        await nursery.start(lambda task_status: agent.run(task_status=task_status))
        yield
        nursery.cancel_scope.cancel()


class Bench:
    """One replica on an engine in memory. Init containers end with code 0 after a second, unless they `fail`."""

    def __init__(self) -> None:
        self.cluster = LocalCluster()
        self.engine = FakeEngine()
        self.fail: set[str] = set()
        self.task_id = ""

    @asynccontextmanager
    async def agent(self) -> AsyncIterator[None]:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._end_inits)
            async with running(self.cluster.agent(self.engine)):
                yield
            nursery.cancel_scope.cancel()

    async def _end_inits(self) -> None:
        while True:
            await trio.sleep(1)
            for container in list(self.engine.containers.values()):
                if container.status == "running" and container.image in ("fetch:1", "migrate:1"):
                    self.engine.die(container.engine_id, int(container.image in self.fail))

    async def deploy(self, spec: AppSpec = WEB) -> None:
        await self.cluster.add_node()
        (self.task_id,) = await self.cluster.deploy(spec)

    @property
    def task(self) -> Task:
        return self.cluster.task(self.task_id)

    def by_image(self, image: str) -> ContainerState:
        return next(one for one in self.engine.containers.values() if one.image == image)

    @property
    def seen(self) -> dict[str, str]:
        return {one.image: one.status for one in self.engine.containers.values()}

    def done(self, method: str) -> list[str]:
        """The images of the containers that were started or stopped, in order."""
        names = {engine_id: spec.image for engine_id, spec in self.engine.specs.items()}
        return [names[subject] for name, subject in self.engine.calls if name == method]


@pytest.fixture
def autojump_clock(monkeypatch: pytest.MonkeyPatch) -> MockClock:
    return clock_without_threads(monkeypatch)


@pytest.fixture
def bench() -> Bench:
    return Bench()


async def test_containers_start_in_order_and_stop_in_reverse(bench: Bench, autojump_clock: MockClock) -> None:
    async with bench.agent():
        await bench.deploy()
        await trio.sleep(1.5)
        assert bench.task.status.state is TaskState.STARTING
        assert bench.task.status.message.startswith("init container ")
        await trio.sleep(10)
        assert bench.seen == UP
        assert bench.done("start") == list(UP)
        assert bench.task.serving
        assert {name: status.state for name, status in bench.task.containers.items()} == {
            "fetch": TaskState.COMPLETED,
            "migrate": TaskState.COMPLETED,
            "proxy": TaskState.RUNNING,
            "metrics": TaskState.RUNNING,
        }
        holder = bench.by_image(HOLDER_IMAGE).engine_id
        assert {one.network_of for one in bench.engine.containers.values()} == {None, holder}
        await bench.cluster.do(DeleteApp("web"))
        await trio.sleep(10)
        assert bench.done("stop") == ["web:1", "metrics:1", "proxy:1", HOLDER_IMAGE]
        assert not bench.engine.containers
        assert bench.task_id not in bench.cluster.fsm.state.tasks


@pytest.mark.parametrize("image", ["web:1", "proxy:1", "metrics:1"])
async def test_each_container_is_restarted_alone(bench: Bench, autojump_clock: MockClock, image: str) -> None:
    async with bench.agent():
        await bench.deploy()
        await trio.sleep(10)
        before = len(bench.done("start"))
        bench.engine.die(bench.by_image(image).engine_id)
        await trio.sleep(0.06)
        assert not bench.task.serving
        await trio.sleep(5)
        assert bench.done("start")[before:] == [image]
        assert bench.task.serving
        assert bench.task.failing


async def test_the_end_of_the_network_restarts_all_in_order(bench: Bench, autojump_clock: MockClock) -> None:
    async with bench.agent():
        await bench.deploy()
        await trio.sleep(10)
        bench.engine.die(bench.by_image(HOLDER_IMAGE).engine_id)
        await trio.sleep(20)
        assert bench.seen == UP
        assert bench.done("start") == [*UP, *UP]
        assert bench.task.serving


async def test_a_removed_network_holder_is_replaced_and_the_others_join_the_new_one(
    bench: Bench, autojump_clock: MockClock
) -> None:
    async with bench.agent():
        await bench.deploy()
        await trio.sleep(10)
        await bench.engine.remove(bench.by_image(HOLDER_IMAGE).engine_id, force=True)
        await trio.sleep(30)
        assert bench.seen == UP
        holder = bench.by_image(HOLDER_IMAGE).engine_id
        assert {one.network_of for one in bench.engine.containers.values()} == {None, holder}
        assert bench.task.serving


async def test_a_new_daemon_adopts_all_containers_and_completes_a_partial_replica(
    bench: Bench, autojump_clock: MockClock
) -> None:
    async with bench.agent():
        await bench.deploy()
        await trio.sleep(10)
    started, proposed = bench.done("start"), len(bench.cluster.proposed)
    async with bench.agent():
        await trio.sleep(60)
        assert bench.done("start") == started
        assert len(bench.cluster.proposed) == proposed
        assert bench.task.serving
    await bench.engine.remove(bench.by_image("proxy:1").engine_id, force=True)
    async with bench.agent():
        await trio.sleep(60)
        assert bench.done("start") == [*started, "proxy:1"]
        assert bench.seen == UP
        assert bench.task.serving


async def test_nothing_is_left_of_an_app_that_was_deleted_without_the_daemon(
    bench: Bench, autojump_clock: MockClock
) -> None:
    async with bench.agent():
        await bench.deploy()
        await trio.sleep(10)
    await bench.cluster.do(DeleteApp("web"))
    async with bench.agent():
        await trio.sleep(60)
        assert not bench.engine.containers


async def test_a_failed_init_container_is_retried_and_seen(bench: Bench, autojump_clock: MockClock) -> None:
    bench.fail = {"migrate:1"}
    async with bench.agent():
        await bench.deploy()
        await trio.sleep(20)
        assert bench.task.status.state is TaskState.STARTING
        assert bench.task.status.message == "init container migrate: exited with code 1"
        assert bench.task.containers["migrate"].restart_count > 1
        assert bench.task.failing
        assert "web:1" not in bench.seen
        bench.fail = set()
        await trio.sleep(100)
        assert bench.task.serving


@pytest.mark.parametrize("policy", [RestartPolicy(policy="no"), RestartPolicy(max_attempts=2)])
async def test_an_init_container_that_fails_permanently_fails_the_replica(
    bench: Bench, autojump_clock: MockClock, policy: RestartPolicy
) -> None:
    bench.fail = {"migrate:1"}
    async with bench.agent():
        await bench.deploy(AppSpec(name="web", image="web:1", init_containers=INITS, sidecars=SIDECARS, restart=policy))
        await trio.sleep(60)
        assert (bench.task.status.state, bench.task.status.final) == (TaskState.FAILED, True)
        assert bench.task.status.message.startswith("init container migrate: exited with code 1")
        assert "running" not in bench.seen.values()


async def test_sidecars_end_with_the_main_container(bench: Bench, autojump_clock: MockClock) -> None:
    async with bench.agent():
        await bench.deploy(AppSpec(name="web", image="web:1", sidecars=SIDECARS, restart=RestartPolicy(policy="no")))
        await trio.sleep(10)
        bench.engine.die(bench.by_image("web:1").engine_id, 0)
        await trio.sleep(10)
        assert bench.seen == dict.fromkeys((HOLDER_IMAGE, "proxy:1", "metrics:1", "web:1"), "exited")
        assert bench.task.status.state is TaskState.COMPLETED


async def test_an_unhealthy_sidecar_makes_the_replica_unhealthy(bench: Bench, autojump_clock: MockClock) -> None:
    check = HealthCheck(command="true", interval="1s", retries=1)
    sidecar = SideContainer(name="proxy", image="proxy:1", health_check=check)
    async with bench.agent():
        await bench.deploy(AppSpec(name="web", image="web:1", sidecars=[sidecar], restart=RestartPolicy(policy="no")))
        await trio.sleep(10)
        assert bench.task.health is Health.NONE, "the main container has no check"
        assert bench.task.serving
        proposed = len(bench.cluster.proposed)
        await trio.sleep(60)
        assert len(bench.cluster.proposed) == proposed
        bench.engine.exec_exit_code = 1
        await trio.sleep(3)
        assert bench.task.health is Health.UNHEALTHY
        assert not bench.task.serving
        assert bench.task.message == "proxy: exit code 1: words"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
async def test_after_any_failures_all_run_again_in_one_network(
    bench: Bench, autojump_clock: MockClock, seed: int
) -> None:
    """Containers end or are removed, the engine and the daemon stop, in any order and at any time."""
    rng = random.Random(seed)
    engine = bench.engine

    async def break_something() -> None:
        containers = list(engine.containers.values())
        victim = rng.choice(containers) if containers else None
        match rng.randrange(6):
            case 0 if victim is not None:
                await engine.remove(victim.engine_id, force=True)
            case 1:
                engine.down = True
                for container in containers:
                    if container.status == "running" and rng.random() < 0.7:
                        engine.die(container.engine_id)
                engine.break_events()
                await trio.sleep(rng.random() * 5)
                engine.down = False
            case _ if victim is not None and victim.status == "running":
                engine.die(victim.engine_id, rng.randrange(2))

    await bench.deploy()
    for _ in range(3):
        async with bench.agent():
            for _ in range(rng.randrange(1, 5)):
                await trio.sleep(rng.random() * 8)
                await break_something()
    async with bench.agent():
        await trio.sleep(300)
        # An init container that was removed after its end is not missed.
        assert {**dict.fromkeys(("fetch:1", "migrate:1"), "exited"), **bench.seen} == UP
        assert bench.task.serving, bench.task
        network = bench.by_image(HOLDER_IMAGE)
        assert {one.network_of for one in engine.containers.values()} == {None, network.engine_id}
        running = [one for one in engine.containers.values() if one.status == "running"]
        assert all((one.started_at_s or 0) >= (network.started_at_s or 0) for one in running)
        await bench.cluster.do(DeleteApp("web"))
        await trio.sleep(60)
        assert not engine.containers


async def test_an_init_container_waits_for_the_replica_that_still_writes_to_its_volume(
    bench: Bench, autojump_clock: MockClock
) -> None:
    """The successor reports that it waits, so that the leader stops the old replica."""
    data = [VolumeMount("data", "/data")]
    init = replace(INITS[0], volumes=data)
    async with bench.agent():
        await bench.cluster.add_node()
        spec = AppSpec(name="web", image="web:1", volumes=data, init_containers=[init])
        (bench.task_id,) = await bench.cluster.deploy(spec)
        await trio.sleep(10)
        assert bench.task.serving
        await bench.cluster.do(RestartApp("web"))
        await bench.cluster.replace(bench.task_id, retire=False)
        await trio.sleep(10)
        (after,) = (task for task in bench.cluster.fsm.state.list_app_tasks("web") if task.id != bench.task_id)
        assert waits_only_for_task_to_stop(after, bench.task)
        assert bench.task.serving
        await bench.cluster.do(RemoveTasks([bench.task_id]))
        await trio.sleep(20)
        assert bench.cluster.task(after.id).serving


async def test_the_cluster_knows_the_address_while_only_other_containers_run(
    bench: Bench, autojump_clock: MockClock
) -> None:
    """Packet rules and names need it for init containers, and for the sidecars of a main container that has exited."""
    async with bench.agent():
        await bench.deploy()
        await trio.sleep(0.3)
        address = bench.by_image(HOLDER_IMAGE).address
        assert address is not None
        assert bench.seen["fetch:1"] == "running"
        assert (bench.task.addresses[0], bench.task.serving) == (address, False)
        await trio.sleep(10)
        bench.engine.die(bench.by_image("web:1").engine_id)
        await trio.sleep(0.06)
        assert (bench.task.status.state.terminal, bench.task.addresses[0]) == (True, address)
