"""Tests node pool scaling under virtual time, with the real orchestrator and the real machine controllers.

Load comes and goes, machines never boot, requests are refused, answers are lost, and leaders change. The pool follows
within its bounds, no machine is deleted whose containers run, and nothing happens while the load stays the same.
"""

import random
from typing import Any

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from api.interfaces.cloud_types import CloudAway, CloudRefusal, Instance, InstanceType, OfferedTypes
from consensus import commands as c
from consensus.model.cloud_machine import CloudMachine
from consensus.model.cloud_provider import CloudProvider
from consensus.model.node_pool import NodePool
from consensus.outcomes import Refusal
from consensus.replica.proposer import CommittedCommand
from hivemind.cloud.driver import InstanceRequest
from hivemind.cloud.machine_controller import CloudMachineController
from hivemind.cloud.pools.controller import NodePoolController
from tests.consensus.making import spec
from tests.sim.orchestrator_world import SimulatedMachine, World

TYPE = InstanceType(name="small", cpu_cores=4, memory_bytes=8 << 30, hourly_price=0.1, currency="EUR")
POOL = NodePool(name="workers", min=1, max=6, provider="cloud", instance_type="small")
HOUR_S = 3600.0


@pytest.fixture
def autojump_clock() -> trio.testing.MockClock:
    return trio.testing.MockClock(autojump_threshold=0)


class Cloud:
    """A provider whose machines join the simulated cluster.

    Attributes:
        trouble: how often each kind of trouble happens, from 0 to 1.
        broken: whether machines never join.
        price_problem: why types have no prices.
        changes: when a machine was created or deleted.
        faults: what must not happen.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.trouble = 0.0
        self.broken = False
        self.price_problem = ""
        self.instances_by_id: dict[str, Instance] = {}
        self.nodes: dict[str, str] = {}
        self.changes: list[float] = []
        self.faults: list[str] = []

    async def driver(self, provider: CloudProvider) -> Any:
        return self

    async def types(self) -> list[InstanceType]:
        return [replace(TYPE, hourly_price=None) if self.price_problem else TYPE]

    async def create(self, order: InstanceRequest) -> Instance:
        await trio.sleep(self.world.rng.uniform(0.5, 5))
        if self.world.rng.random() < self.trouble:
            raise CloudRefusal("the quota is exhausted")
        number = len(self.nodes) + 10
        instance = Instance(
            id=f"i-{number}",
            name=order.name,
            region="r",
            state="running",
            cluster=order.cluster,
            operation=order.operation,
        )
        self.instances_by_id[instance.id] = instance
        self.nodes[instance.id] = f"n{number}"
        self.changes.append(trio.current_time())
        if len(self.instances_by_id) > POOL.max + self.leaving:
            self.faults.append(f"{len(self.instances_by_id)} machines at {trio.current_time()}")
        if not self.broken and self.world.rng.random() >= self.trouble:
            self.world.nursery.start_soon(self._boot, instance, number)
        if self.world.rng.random() < self.trouble:
            raise CloudAway("no answer")
        return instance

    @property
    def leaving(self) -> int:
        return sum(not machine.counts for machine in self.world.fsm.state.cloud_machines.values())

    async def _boot(self, instance: Instance, number: int) -> None:
        await trio.sleep(self.world.rng.uniform(40, 200))
        machines = self.world.fsm.state.cloud_machines.values()
        row = next((each for each in machines if each.operation == instance.operation), None)
        if row is None or row.joining is None or instance.id not in self.instances_by_id:
            return
        node = SimulatedMachine(self.world, number)
        if not isinstance(await self.world.propose(c.UseJoinToken(row.joining.token_id, node.id)), Refusal):
            self.world.nodes[node.id] = node
            await self.world.propose(c.AddNode(node.id, node.facts))
            await node.start()

    async def instances(self, operation: str = "") -> list[Instance]:
        await trio.sleep(0.2)
        return [each for each in self.instances_by_id.values() if each.operation == operation]

    async def delete(self, instance: Instance) -> None:
        self.changes.append(trio.current_time())
        self.instances_by_id.pop(instance.id)
        node = self.world.nodes.get(self.nodes[instance.id])
        if node is not None and node.up:
            state = self.world.fsm.state
            running = [task_id for task_id in node.containers if task_id in state.tasks]
            if running:
                self.faults.append(f"{node.id} was deleted with {running}")
            node.stop(power=True)

    async def leave(self, node_id: str) -> bool:
        await self.world.propose(c.RemoveNode(node_id, force=True))
        return True


async def start_pool(world: World, pool: NodePool) -> Cloud:
    cloud = Cloud(world)
    await world.open()
    await world.propose(c.CreateCloudProvider(CloudProvider(name="cloud", provider_type="aws", region="r")))
    await world.propose(c.CreateNodePool(pool))

    class Proposer:
        async def propose(self, command: c.AnyCommand, *, timeout_s: float = 10.0) -> CommittedCommand:
            return CommittedCommand(world.fsm.index, await world.propose(command))

    async def token(operation: str) -> str:
        return f"hm1.ca.{operation}"

    machines = CloudMachineController(
        world.fsm,
        Proposer(),
        world.raft,
        cloud.driver,
        token=token,
        leave=cloud.leave,
        rng=world.rng,
        now_s=world.wall_s,
    )

    async def types(provider: CloudProvider) -> OfferedTypes:
        return OfferedTypes(await cloud.types(), cloud.price_problem)

    pools = NodePoolController(
        world.fsm,
        Proposer(),
        world.raft,
        types,
        key=lambda: b"key",
        scheme="http",
        cpu_use=dict,
        now_s=world.wall_s,
    )
    world.nursery.start_soon(machines.run)
    world.nursery.start_soon(pools.run)
    return cloud


def machines_of(world: World) -> list[CloudMachine]:
    return [machine for machine in world.fsm.state.cloud_machines.values() if machine.counts]


def count_serving(world: World) -> int:
    return sum(task.serving for task in world.fsm.state.list_app_tasks("web"))


async def wait_for_packed_replicas(world: World, cloud: Cloud, replicas: int) -> None:
    """Until all replicas run on as few machines as that takes: a node holds 3, and one does not belong to the pool."""
    fewest = max(POOL.min, -(-replicas // 3) - 1)
    # The worst case is several machines, one after another, that do not join within 20 minutes.
    for _ in range(360):
        if (count_serving(world), len(machines_of(world)), len(cloud.instances_by_id)) == (replicas, fewest, fewest):
            return
        await trio.sleep(30)
    raise AssertionError(
        f"{count_serving(world)} of {replicas} on {len(machines_of(world))}: {world.fsm.state.pool_reports}"
    )


async def scale(world: World, replicas: int) -> None:
    assert not isinstance(await world.propose(c.ScaleApp("web", replicas)), Refusal)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 12))])
async def test_a_pool_scales_with_the_load_despite_faults(seed: int, autojump_clock: trio.testing.MockClock) -> None:
    print(f"seed {seed}")
    async with trio.open_nursery() as nursery:
        world = World(random.Random(seed), nursery, nodes=1)
        cloud = await start_pool(world, POOL)
        cloud.trouble = 0.15
        await world.propose(c.DeployApp(spec("web", 2, cpu=2.0)))
        for replicas in (14, 5, 18, 3):
            await scale(world, replicas)
            await trio.sleep(world.rng.uniform(0, 300))
            world.raft.new_term()
            await wait_for_packed_replicas(world, cloud, replicas)
        assert not cloud.faults
        changes = len(cloud.changes)
        await trio.sleep(HOUR_S)
        assert len(cloud.changes) == changes, "nothing changes while the load stays the same"
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_broken_image_does_not_create_machines_forever(autojump_clock: trio.testing.MockClock) -> None:
    pool = replace(POOL, min=3)
    async with trio.open_nursery() as nursery:
        world = World(random.Random(1), nursery, nodes=1)
        cloud = await start_pool(world, pool)
        cloud.broken = True
        await trio.sleep(12 * HOUR_S)
        assert len(cloud.nodes) == 3 + 4, "three at first, then one at a time"
        assert not cloud.instances_by_id
        message = world.fsm.state.alerts["node-pool.workers"].message
        assert "did not join within 20 min" in message
        assert "after 5 attempts, the next one is tomorrow, or when the pool is updated" in message
        cloud.broken = False
        await world.propose(c.UpdateNodePool(replace(pool, image="fixed")))
        await trio.sleep(600)
        assert len([each for each in machines_of(world) if each.node_id]) == 3
        assert not world.fsm.state.alerts
        nursery.cancel_scope.cancel()


async def test_a_cost_limit_waits_for_the_price(autojump_clock: trio.testing.MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(random.Random(1), nursery, nodes=1)
        cloud = await start_pool(world, replace(POOL, monthly_cost_limit=100.0))
        cloud.price_problem = "the provider has not told them yet"
        await trio.sleep(15)
        assert not machines_of(world)
        assert "the price of small is unknown" in world.fsm.state.alerts["node-pool.workers"].message
        cloud.price_problem = ""
        await trio.sleep(60)
        assert len(machines_of(world)) == 1
        assert not world.fsm.state.alerts
        nursery.cancel_scope.cancel()


async def test_the_machine_of_a_lost_node_is_replaced(autojump_clock: trio.testing.MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(random.Random(1), nursery, nodes=3)
        cloud = await start_pool(world, replace(POOL, min=2))
        await trio.sleep(600)
        first = machines_of(world)[0]
        assert len(machines_of(world)) == 2
        world.nodes[first.node_id].stop(power=True)
        await trio.sleep(500)
        assert first.name in world.fsm.state.cloud_machines, "it may come back"
        await trio.sleep(900)
        assert first.instance_id not in cloud.instances_by_id
        assert len([each for each in machines_of(world) if each.node_id]) == 2
        nursery.cancel_scope.cancel()
