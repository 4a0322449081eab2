"""Tests replicas with init containers and sidecars: start and stop order, and recovery from failures."""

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
async def run_agent(agent: Agent) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:
        await nursery.start(lambda task_status: agent.run(task_status=task_status))
        yield
        nursery.cancel_scope.cancel()


class Harness:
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
            async with run_agent(self.cluster.agent(self.engine)):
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
def harness() -> Harness:
    return Harness()


async def test_containers_start_in_order_and_stop_in_reverse(harness: Harness, autojump_clock: MockClock) -> None:
    async with harness.agent():
        await harness.deploy()
        await trio.sleep(1.5)
        assert harness.task.status.state is TaskState.STARTING
        assert harness.task.status.message.startswith("init container ")
        await trio.sleep(10)
        assert harness.seen == UP
        assert harness.done("start") == list(UP)
        assert harness.task.serving
        assert {name: status.state for name, status in harness.task.containers.items()} == {
            "fetch": TaskState.COMPLETED,
            "migrate": TaskState.COMPLETED,
            "proxy": TaskState.RUNNING,
            "metrics": TaskState.RUNNING,
        }
        holder = harness.by_image(HOLDER_IMAGE).engine_id
        assert {one.network_of for one in harness.engine.containers.values()} == {None, holder}
        await harness.cluster.do(DeleteApp("web"))
        await trio.sleep(10)
        assert harness.done("stop") == ["web:1", "metrics:1", "proxy:1", HOLDER_IMAGE]
        assert not harness.engine.containers
        assert harness.task_id not in harness.cluster.fsm.state.tasks


@pytest.mark.parametrize("image", ["web:1", "proxy:1", "metrics:1"])
async def test_each_container_is_restarted_alone(harness: Harness, autojump_clock: MockClock, image: str) -> None:
    async with harness.agent():
        await harness.deploy()
        await trio.sleep(10)
        before = len(harness.done("start"))
        harness.engine.die(harness.by_image(image).engine_id)
        await trio.sleep(0.06)
        assert not harness.task.serving
        await trio.sleep(5)
        assert harness.done("start")[before:] == [image]
        assert harness.task.serving
        assert harness.task.failing


async def test_an_exit_of_the_network_holder_restarts_all_containers_in_order(
    harness: Harness, autojump_clock: MockClock
) -> None:
    async with harness.agent():
        await harness.deploy()
        await trio.sleep(10)
        harness.engine.die(harness.by_image(HOLDER_IMAGE).engine_id)
        await trio.sleep(20)
        assert harness.seen == UP
        assert harness.done("start") == [*UP, *UP]
        assert harness.task.serving


async def test_a_removed_network_holder_is_replaced_and_the_others_join_the_new_one(
    harness: Harness, autojump_clock: MockClock
) -> None:
    async with harness.agent():
        await harness.deploy()
        await trio.sleep(10)
        await harness.engine.remove(harness.by_image(HOLDER_IMAGE).engine_id, force=True)
        await trio.sleep(30)
        assert harness.seen == UP
        holder = harness.by_image(HOLDER_IMAGE).engine_id
        assert {one.network_of for one in harness.engine.containers.values()} == {None, holder}
        assert harness.task.serving


async def test_a_new_daemon_adopts_all_containers_and_completes_a_partial_replica(
    harness: Harness, autojump_clock: MockClock
) -> None:
    async with harness.agent():
        await harness.deploy()
        await trio.sleep(10)
    started, proposed = harness.done("start"), len(harness.cluster.proposed)
    async with harness.agent():
        await trio.sleep(60)
        assert harness.done("start") == started
        assert len(harness.cluster.proposed) == proposed
        assert harness.task.serving
    await harness.engine.remove(harness.by_image("proxy:1").engine_id, force=True)
    async with harness.agent():
        await trio.sleep(60)
        assert harness.done("start") == [*started, "proxy:1"]
        assert harness.seen == UP
        assert harness.task.serving


async def test_nothing_is_left_of_an_app_that_was_deleted_without_the_daemon(
    harness: Harness, autojump_clock: MockClock
) -> None:
    async with harness.agent():
        await harness.deploy()
        await trio.sleep(10)
    await harness.cluster.do(DeleteApp("web"))
    async with harness.agent():
        await trio.sleep(60)
        assert not harness.engine.containers


async def test_a_failed_init_container_is_retried_and_reported(harness: Harness, autojump_clock: MockClock) -> None:
    harness.fail = {"migrate:1"}
    async with harness.agent():
        await harness.deploy()
        await trio.sleep(20)
        assert harness.task.status.state is TaskState.STARTING
        assert harness.task.status.message == "init container migrate: exited with code 1"
        assert harness.task.containers["migrate"].restart_count > 1
        assert harness.task.failing
        assert "web:1" not in harness.seen
        harness.fail = set()
        await trio.sleep(100)
        assert harness.task.serving


@pytest.mark.parametrize("policy", [RestartPolicy(policy="no"), RestartPolicy(max_attempts=2)])
async def test_an_init_container_that_fails_permanently_fails_the_replica(
    harness: Harness, autojump_clock: MockClock, policy: RestartPolicy
) -> None:
    harness.fail = {"migrate:1"}
    async with harness.agent():
        await harness.deploy(
            AppSpec(name="web", image="web:1", init_containers=INITS, sidecars=SIDECARS, restart=policy)
        )
        await trio.sleep(60)
        assert (harness.task.status.state, harness.task.status.final) == (TaskState.FAILED, True)
        assert harness.task.status.message.startswith("init container migrate: exited with code 1")
        assert "running" not in harness.seen.values()


async def test_sidecars_end_with_the_main_container(harness: Harness, autojump_clock: MockClock) -> None:
    async with harness.agent():
        await harness.deploy(AppSpec(name="web", image="web:1", sidecars=SIDECARS, restart=RestartPolicy(policy="no")))
        await trio.sleep(10)
        harness.engine.die(harness.by_image("web:1").engine_id, 0)
        await trio.sleep(10)
        assert harness.seen == dict.fromkeys((HOLDER_IMAGE, "proxy:1", "metrics:1", "web:1"), "exited")
        assert harness.task.status.state is TaskState.COMPLETED


async def test_an_unhealthy_sidecar_makes_the_replica_unhealthy(harness: Harness, autojump_clock: MockClock) -> None:
    check = HealthCheck(command="true", interval="1s", retries=1)
    sidecar = SideContainer(name="proxy", image="proxy:1", health_check=check)
    async with harness.agent():
        await harness.deploy(AppSpec(name="web", image="web:1", sidecars=[sidecar], restart=RestartPolicy(policy="no")))
        await trio.sleep(10)
        assert harness.task.health is Health.NONE, "the main container has no check"
        assert harness.task.serving
        proposed = len(harness.cluster.proposed)
        await trio.sleep(60)
        assert len(harness.cluster.proposed) == proposed
        harness.engine.exec_exit_code = 1
        await trio.sleep(3)
        assert harness.task.health is Health.UNHEALTHY
        assert not harness.task.serving
        assert harness.task.message == "proxy: exit code 1: words"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
async def test_all_containers_share_one_network_again_after_any_failures(
    harness: Harness, autojump_clock: MockClock, seed: int
) -> None:
    """Containers end or are removed, the engine and the daemon stop, in any order and at any time."""
    rng = random.Random(seed)
    engine = harness.engine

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

    await harness.deploy()
    for _ in range(3):
        async with harness.agent():
            for _ in range(rng.randrange(1, 5)):
                await trio.sleep(rng.random() * 8)
                await break_something()
    async with harness.agent():
        await trio.sleep(300)
        # An init container that was removed after its end is not missed.
        assert {**dict.fromkeys(("fetch:1", "migrate:1"), "exited"), **harness.seen} == UP
        assert harness.task.serving, harness.task
        network = harness.by_image(HOLDER_IMAGE)
        assert {one.network_of for one in engine.containers.values()} == {None, network.engine_id}
        running = [one for one in engine.containers.values() if one.status == "running"]
        assert all((one.started_at_s or 0) >= (network.started_at_s or 0) for one in running)
        await harness.cluster.do(DeleteApp("web"))
        await trio.sleep(60)
        assert not engine.containers


async def test_an_init_container_waits_for_the_replica_that_still_writes_to_its_volume(
    harness: Harness, autojump_clock: MockClock
) -> None:
    """The successor reports that it waits, so that the leader stops the old replica."""
    data = [VolumeMount("data", "/data")]
    init = replace(INITS[0], volumes=data)
    async with harness.agent():
        await harness.cluster.add_node()
        spec = AppSpec(name="web", image="web:1", volumes=data, init_containers=[init])
        (harness.task_id,) = await harness.cluster.deploy(spec)
        await trio.sleep(10)
        assert harness.task.serving
        await harness.cluster.do(RestartApp("web"))
        await harness.cluster.replace(harness.task_id, retire=False)
        await trio.sleep(10)
        (after,) = (task for task in harness.cluster.fsm.state.list_app_tasks("web") if task.id != harness.task_id)
        assert waits_only_for_task_to_stop(after, harness.task)
        assert harness.task.serving
        await harness.cluster.do(RemoveTasks([harness.task_id]))
        await trio.sleep(20)
        assert harness.cluster.task(after.id).serving


async def test_the_cluster_knows_the_address_while_only_other_containers_run(
    harness: Harness, autojump_clock: MockClock
) -> None:
    """Packet rules and names need it for init containers, and for the sidecars of a main container that has exited."""
    async with harness.agent():
        await harness.deploy()
        await trio.sleep(0.3)
        address = harness.by_image(HOLDER_IMAGE).address
        assert address is not None
        assert harness.seen["fetch:1"] == "running"
        assert (harness.task.addresses[0], harness.task.serving) == (address, False)
        await trio.sleep(10)
        harness.engine.die(harness.by_image("web:1").engine_id)
        await trio.sleep(0.06)
        assert (harness.task.status.state.terminal, harness.task.addresses[0]) == (True, address)
