"""Tests the scaling decisions of node pools. tests/sim/test_node_pools_sim.py covers them under virtual time."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from api.interfaces.cloud_types import InstanceType
from consensus import commands as c
from consensus.model.cloud_machine import MachinePhase
from consensus.model.cloud_provider import CloudProvider
from consensus.model.cluster_image import ImageVersion
from consensus.model.job import JobSpec
from consensus.model.node import NodeStatus
from consensus.model.node_pool import NodePool
from consensus.model.volume import Volume
from consensus.queries.nodes.machine_request import make_create_machine_command
from hivemind.cloud.pools import failure_backoff
from hivemind.cloud.pools.plan import AutoscalingPlan, PlannerInputs, PlannerMemory, plan_autoscaling
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from tests.consensus.making import Feed, facts, running, spec

TYPE = InstanceType(name="small", cpu_cores=4, memory_bytes=8 << 30, hourly_price=0.1, currency="EUR")
POOL = NodePool(name="workers", max=5, provider="cloud", instance_type="small")
KNOWN = PlannerInputs(types={("cloud", "small"): TYPE}, voters=["n1"])


class World:
    """A cluster with one node that no pool owns. Nodes hold 6 cores of requests."""

    def __init__(self, pool: NodePool = POOL) -> None:
        self.feed = Feed()
        self.feed.add_nodes(1)
        self.feed.accepted(
            c.CreateCloudProvider(CloudProvider(name="cloud", provider_type="aws", region="r")), c.CreateNodePool(pool)
        )
        self.now_s = 5000.0
        self.memory = PlannerMemory()
        self.ordered = 0

    @property
    def state(self) -> Any:
        return self.feed.state

    def do(self, command: c.AnyCommand) -> None:
        self.feed(command, time_s=self.now_s)

    def settle(self) -> None:
        """Place all tasks and let them run."""
        for _ in range(5):
            for command in placement.plan(self.state, NodeLoadAndCoordinates()):
                self.do(command)
        for task in [task for task in self.state.tasks.values() if task.node_id is not None and not task.serving]:
            self.do(c.ReportTasks(task.node_id, [c.TaskReport(task.id, running())]))
        self.now_s += 30

    def plan(self, known: PlannerInputs = KNOWN) -> AutoscalingPlan:
        plan = plan_autoscaling(self.state, known, self.memory, self.now_s)
        self.memory = plan.memory
        return plan

    def execute(self, plan: AutoscalingPlan, *, joins: bool = True) -> None:
        for command in plan.commands:
            self.do(command)
        for name, count in plan.creations.items():
            for _ in range(count):
                self.request_machine(name, joins=joins)
        self.now_s += 10

    def request_machine(self, pool: str, *, joins: bool = True) -> str:
        self.ordered += 1
        name = f"{pool}-{self.ordered}"
        fields: Any = {"operation": f"op{self.ordered}", "key": b"key", "now_s": self.now_s, "scheme": "http"}
        row = self.state.node_pools[pool]
        self.do(make_create_machine_command(self.state, name, row.machine_spec, pool=pool, **fields))
        machine = self.state.cloud_machines[name]
        report = c.ReportCloudMachine(
            name=name, operation=machine.operation, phase=MachinePhase.CREATED, instance_id=f"i-{name}"
        )
        self.do(report)
        if joins:
            node = facts(10 + self.ordered)
            self.do(c.UseJoinToken(machine.joining.token_id, name))
            self.do(c.AddNode(name, node))
            self.do(c.StartNode(name, boot_id=f"{name}-1", facts=node))
        return name

    def finish_removals(self) -> None:
        for machine in list(self.state.cloud_machines.values()):
            if machine.phase is MachinePhase.DELETING:
                if machine.node_id in self.state.nodes:
                    self.do(c.RemoveNode(machine.node_id, force=True))
                self.do(c.ForgetCloudMachine(name=machine.name, operation=machine.operation))

    def removed(self, plan: AutoscalingPlan) -> list[str]:
        return [each.name for each in plan.commands if isinstance(each, c.DeleteCloudMachine)]

    def message(self, plan: AutoscalingPlan) -> str:
        (report,) = [each.report for each in plan.commands if isinstance(each, c.ReportNodePool)]
        return report.message


@pytest.mark.parametrize(
    ("replicas", "change", "creates", "message"),
    [
        (3, {}, 0, ""),
        (4, {}, 1, "creates 1 machine: 1 container lacks a place that a machine would give"),
        (10, {}, 3, "creates 3 machines: 7 containers lack a place that a machine would give"),
        (30, {}, 5, "creates 5 machines: 15 containers lack a place that a machine would give"),
        (0, {"min": 2}, 2, "creates 2 machines: min is 2"),
        (4, {"max": 0}, 0, "1 container lacks a place that a machine would give, but max is 0"),
        (10, {"monthly_cost_limit": 150.0}, 2, "creates 2 machines: 6 containers lack"),
        (10, {"monthly_cost_limit": 70.0}, 0, "monthly_cost_limit (70) allows 0 machines"),
        (10, {"monthly_cost_limit": 70.0, "hourly_price": 0.05}, 1, "creates 1 machine: 3 containers lack"),
        (10, {"instance_type": "none"}, 0, "the size of none is unknown, because cloud does not offer it"),
    ],
)
def test_a_pool_grows_as_tasks_need(replicas: int, change: dict[str, Any], creates: int, message: str) -> None:
    world = World(replace(POOL, **change))
    world.do(c.DeployApp(spec("web", replicas, cpu=2.0)))
    world.settle()
    plan = world.plan()
    assert plan.creations.get("workers", 0) == creates
    assert message in world.message(plan)


def test_the_last_price_is_kept_while_the_provider_returns_none() -> None:
    silent = replace(KNOWN, types={("cloud", "small"): replace(TYPE, hourly_price=None, currency="")})
    world = World(replace(POOL, monthly_cost_limit=150.0))
    world.do(c.DeployApp(spec("web", 10, cpu=2.0)))
    world.settle()
    plan = world.plan(silent)
    assert not plan.creations
    assert "the price of small is unknown, because cloud does not report it" in world.message(plan)
    for command in world.plan().commands:
        world.do(command)
    assert world.plan(silent).creations == {"workers": 2}
    report = world.state.pool_reports["workers"]
    assert (report.hourly_price, report.currency) == (0.1, "EUR")


def test_unplaceable_tasks_create_no_machine() -> None:
    world = World()
    world.do(c.DeployApp(spec("large", 1, cpu=7.0)))
    world.do(c.DeployApp(spec("elsewhere", 1, node_affinity="zone=b")))
    world.settle()
    assert not world.plan().creations


def test_pending_machines_are_not_requested_twice() -> None:
    world = World()
    world.do(c.DeployApp(spec("web", 8, cpu=2.0)))
    world.settle()
    plan = world.plan()
    assert plan.creations == {"workers": 2}
    world.execute(plan, joins=False)
    assert not world.plan().creations


def test_a_provider_that_does_not_respond_is_reported() -> None:
    world = World(replace(POOL, min=1))
    name = world.request_machine("workers", joins=False)
    machine = world.state.cloud_machines[name]
    waits = replace(machine, phase=MachinePhase.PENDING, message="AWS does not respond")
    state = replace(world.state, cloud_machines=world.state.cloud_machines.set(name, waits))
    plan = plan_autoscaling(state, KNOWN, PlannerMemory(), world.now_s)
    assert not plan.creations
    assert world.message(plan) == f"machine {name} is not created yet: AWS does not respond"
    assert any(isinstance(each, c.RaiseAlert) for each in plan.commands)


def test_a_spare_machine_is_removed_after_the_cooldown() -> None:
    world = World()
    world.request_machine("workers")
    world.request_machine("workers")
    world.do(c.DeployApp(spec("web", 4, cpu=2.0)))
    world.settle()
    assert not world.removed(world.plan())
    world.now_s += 599
    assert not world.removed(world.plan())
    world.now_s += 1
    assert len(world.removed(world.plan())) == 1, "the other one is needed"


def test_a_pool_shrinks_while_another_one_is_full() -> None:
    world = World()
    world.do(c.CreateNodePool(replace(POOL, name="gpu", max=0, labels={"tier": "gpu"})))
    name = world.request_machine("workers")
    world.do(c.DeployApp(spec("model", 1, node_affinity="tier=gpu")))
    world.settle()
    assert "max is 0" in world.plan().commands[0].alert.message
    world.now_s += 600
    assert world.removed(world.plan()) == [name]


@pytest.mark.parametrize("reason", ["volume", "image", "maintenance", "job", "busy", "quorum"])
def test_a_machine_in_use_is_not_removed(reason: str) -> None:
    world, known = World(), KNOWN
    name = world.request_machine("workers")
    match reason:
        case "volume":
            world.do(c.CreateVolume(Volume(name="db", created_at_s=0.0, node_id=name)))
        case "image":
            version = ImageVersion(digest="sha256:" + "a" * 64, size_bytes=1, blobs=[], holders=[name])
            world.do(c.PushImage(namespace="default", image="web:1", version=version))
        case "maintenance":
            world.do(c.SetMaintenance(node_id=name, enable=True))
        case "busy":
            known = replace(KNOWN, cpu_use={"n1": 0.5, name: 0.5})
        case "quorum":
            known = replace(KNOWN, voters=["n1", name, "n3"])
        case "job":
            world.do(c.SetMaintenance(node_id="n1", enable=True))
            world.do(c.CreateJob(JobSpec(name="report", image="busybox")))
            world.do(c.TriggerJob("report"))
            world.settle()
            world.do(c.SetMaintenance(node_id="n1", enable=False))
    world.plan(known)
    world.now_s += 3600
    assert not world.removed(world.plan(known))


def test_a_lost_machine_with_data_is_kept_and_reported() -> None:
    world = World()
    name = world.request_machine("workers")
    world.do(c.CreateVolume(Volume(name="db", created_at_s=0.0, node_id=name)))
    world.do(c.SetNodeStatus(name, NodeStatus.READY, NodeStatus.LOST))
    world.now_s += failure_backoff.LOST_NODE_TIMEOUT_S
    plan = world.plan()
    assert not world.removed(plan)
    assert f"machine {name} is lost, and not replaced, because it has the data of volume db" in world.message(plan)


@pytest.mark.parametrize("fate", ["lost", "removed"])
@pytest.mark.parametrize("data", ["", "the data of volume db", "the only copy of image web:1"])
def test_a_pool_removes_only_machines_without_data(fate: str, data: str) -> None:
    """It never uses force: the node may come back and get a volume before the provider deletes its machine."""
    world = World()
    name = world.request_machine("workers")
    if "volume" in data:
        world.do(c.CreateVolume(Volume(name="db", created_at_s=0.0, node_id=name)))
    if "image" in data:
        version = ImageVersion(digest="sha256:" + "a" * 64, size_bytes=1, blobs=[], holders=[name])
        world.do(c.PushImage(namespace="default", image="web:1", version=version))
    world.do(c.SetNodeStatus(name, NodeStatus.READY, NodeStatus.LOST) if fate == "lost" else c.RemoveNode(name))
    world.plan()
    world.now_s += failure_backoff.LOST_NODE_TIMEOUT_S
    plan = world.plan()
    forced = [each.force for each in plan.commands if isinstance(each, c.DeleteCloudMachine)]
    assert forced == ([] if data else [False])
    assert not data or f"not replaced, because it has {data}" in world.message(plan)


def test_a_deleted_pool_deletes_its_machines() -> None:
    world = World()
    name = world.request_machine("workers")
    world.do(c.DeleteNodePool("workers"))
    assert world.state.cloud_machines[name].phase is MachinePhase.DELETING
    assert not world.plan().creations


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(
    least=st.integers(0, 3),
    more=st.integers(0, 4),
    loads=st.lists(st.tuples(st.integers(0, 25), st.sampled_from([0.0, 0.5, 2.0, 3.0])), min_size=1, max_size=3),
)
def test_a_pool_stays_within_its_bounds_and_converges(least: int, more: int, loads: list[tuple[int, float]]) -> None:
    """Any sequence of loads: nothing that runs loses its place, and a pool at rest neither grows nor shrinks."""
    pool = replace(POOL, min=least, max=least + more)
    world = World(pool)
    for number, (replicas, cpu) in enumerate(loads):
        app = f"app{number}"
        world.do(c.DeployApp(spec(app, replicas, cpu=cpu)))
        if number:
            world.do(c.DeleteApp(f"app{number - 1}"))
            for task in world.state.list_app_tasks(f"app{number - 1}"):
                world.do(c.ReportTasks(task.node_id, removed=[task.id]))
        for _ in range(30):
            world.settle()
            placed = sum(task.node_id is not None for task in world.state.tasks.values())
            plan = world.plan()
            world.execute(plan)
            world.finish_removals()
            world.settle()
            assert sum(task.node_id is not None for task in world.state.tasks.values()) >= placed
            count = sum(machine.counts for machine in world.state.cloud_machines.values())
            assert count <= pool.max
            if not plan.creations and not world.removed(plan):
                world.now_s += 700
        assert count >= pool.min
        assert not plan.creations
        assert not world.removed(plan)
        unplaced = [task for task in world.state.tasks.values() if task.node_id is None]
        assert not unplaced or count == pool.max
