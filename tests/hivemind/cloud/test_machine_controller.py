"""Tests that the leader creates each cloud machine once and deletes none that runs a container, despite provider
faults.
"""

import random
from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from api.interfaces.cloud_types import CloudAway, CloudError, CloudRefusal, Instance
from consensus import commands as c
from consensus.commands.volume_group import GroupPlan
from consensus.model.cloud_machine import CloudMachine, MachineJoinStage, MachinePhase, MachineSpec
from consensus.model.cloud_provider import CloudProvider
from consensus.model.cluster_image import ImageVersion
from consensus.model.node import NodeStatus
from consensus.model.volume import Volume
from consensus.model.volume_copies import CopyName, LiveCopy
from consensus.model.volume_group import StoragePoolReport, VolumePolicy
from consensus.queries.nodes.machine_install_progress import make_stage_report
from consensus.queries.nodes.machine_request import JOIN_WITHIN_S, make_create_machine_command
from consensus.replica.proposer import CommittedCommand
from hivemind.cloud.driver import BrokenMachine, InstanceRequest
from hivemind.cloud.machine_controller import CloudMachineController
from hivemind.cloud.pools.scale_down import describe_data_at_risk
from tests.consensus.making import CLUSTER, Feed, facts, spec
from tests.sim.orchestrator_world import Leadership

BEGIN_S = 5000.0
SPEC = MachineSpec(provider="cloud", instance_type="small")


class CloudCluster:
    """A cluster and its provider, whose list is `late_s` behind.

    `answers`: what happens to the next creations: an error that the leader gets, and whether the machine exists all the
    same. Machines that do not run are being deleted for 10 s. `refusal`: the answer to deletions.
    """

    def __init__(self, late_s: float = 0.0) -> None:
        self.feed = Feed()
        self.feed.add_nodes(2)
        self.feed.accepted(c.CreateCloudProvider(CloudProvider(name="cloud", provider_type="aws", region="r")))
        self.late_s = late_s
        self.answers: list[tuple[CloudError, bool]] = []
        self.made: list[tuple[float, Instance, InstanceRequest]] = []
        self.asked: list[float] = []
        self.deleted: dict[str, float] = {}
        self.refusal: CloudError | None = None
        self.is_broken = False

    def now_s(self) -> float:
        return BEGIN_S + trio.current_time()

    async def propose(self, command: c.AnyCommand, *, timeout_s: float = 10.0) -> CommittedCommand:
        await trio.lowlevel.checkpoint()
        return CommittedCommand(self.feed.fsm.index, self.feed(command, time_s=self.now_s()))

    # -- the provider

    async def driver(self, provider: CloudProvider) -> Any:
        return self

    async def create(self, order: InstanceRequest) -> Instance:
        self.asked.append(trio.current_time())
        await trio.sleep(1.0)
        error, exists = self.answers.pop(0) if self.answers else (None, True)
        instance = Instance(
            id=f"i-{len(self.made)}",
            name=order.name,
            region="r",
            zone="z1",
            state="running",
            cluster=order.cluster,
            operation=order.operation,
        )
        if exists:
            self.made.append((trio.current_time(), instance, order))
        if error is not None:
            raise error
        if self.is_broken:
            raise BrokenMachine("start_server failed", instance)
        return instance

    async def instances(self, operation: str = "") -> list[Instance]:
        await trio.sleep(0.1)
        now = trio.current_time()
        return [
            replace(instance, state="deleting" if instance.id in self.deleted else instance.state)
            for at, instance, _ in self.made
            if operation in ("", instance.operation) and now >= at + self.late_s
            if now < self.deleted.get(instance.id, now) + 10
        ]

    async def delete(self, instance: Instance) -> None:
        if self.refusal is not None:
            raise self.refusal
        self.deleted.setdefault(instance.id, trio.current_time())

    # -- the cluster

    async def leave(self, node_id: str) -> bool:
        await self.propose(c.RemoveNode(node_id, force=True))
        return True

    def request_machine(self, name: str = "m1", operation: str = "op1", **more: Any) -> None:
        fields = {"operation": operation, "key": b"key", "now_s": self.now_s(), "scheme": "http", **more}
        self.feed.accepted(make_create_machine_command(self.feed.state, name, SPEC, **fields))

    def fsm(self, name: str = "m1") -> CloudMachine:
        return self.feed.state.cloud_machines[name]

    async def lead(self, seconds: float, during: Callable[[], Any] = lambda: None) -> None:
        """A leader for so long, which then is lost."""

        async def token(operation: str) -> str:
            return f"hm1.ca.{operation}"

        machines = CloudMachineController(
            self.feed.fsm,
            self,
            Leadership(),
            self.driver,
            token=token,
            leave=self.leave,
            rng=random.Random(1),
            now_s=self.now_s,
        )
        with trio.move_on_after(seconds):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(machines.run)
                await trio.sleep(0.2)
                during()


async def test_a_machine_is_created_and_joins(autojump_clock: trio.testing.MockClock) -> None:
    world = CloudCluster()
    await world.lead(60, world.request_machine)
    assert (world.fsm().phase, world.fsm().instance_id) == (MachinePhase.CREATED, "i-0")
    (_, _, order) = world.made[0]
    assert "export HIVEMIND_JOIN_TOKEN='hm1.ca.op1'" in order.script
    assert order.cluster == CLUSTER.id
    joining = world.fsm().joining
    assert joining is not None
    world.feed.accepted(c.UseJoinToken(joining.token_id, "n9"))
    world.feed.accepted(c.AddNode(node_id="n9", facts=facts(9)))
    await world.lead(2 * JOIN_WITHIN_S)
    assert world.fsm().node_id == "n9"
    assert not world.deleted


@pytest.mark.parametrize("late_s", [0.0, 15.0])
@pytest.mark.parametrize("leaders", [1, 2])
async def test_a_lost_response_creates_no_second_machine(
    autojump_clock: trio.testing.MockClock, late_s: float, leaders: int
) -> None:
    """A provider's list may lack a new machine for some seconds, and the next leader knows nothing of the first."""
    world = CloudCluster(late_s)
    world.answers = [(CloudAway("no answer"), True)]
    await world.lead(1.5 if leaders == 2 else 300, world.request_machine)
    assert len(world.made) == 1
    await world.lead(300)
    assert len(world.made) == 1
    assert world.fsm().instance_id == "i-0"


async def test_a_request_without_effect_is_retried(autojump_clock: trio.testing.MockClock) -> None:
    world = CloudCluster()
    world.answers = [
        (CloudAway("slow down", retry_after_s=40, refused=True), False),
        (CloudAway("no answer"), False),
    ]
    await world.lead(300, world.request_machine)
    assert len(world.made) == 1
    assert world.asked[1] - world.asked[0] >= 40


async def test_a_machine_is_not_created_when_its_token_expires_soon(autojump_clock: trio.testing.MockClock) -> None:
    world = CloudCluster()
    world.answers = [(CloudAway("maintenance", refused=True), False)] * 100
    await world.lead(JOIN_WITHIN_S, world.request_machine)
    tries = len(world.asked)
    assert (world.fsm().phase, world.fsm().message) == (
        MachinePhase.FAILED,
        "the machine was not created in time: maintenance",
    )
    await world.lead(300)
    assert len(world.asked) == tries


@pytest.mark.slow
async def test_a_quota_error_is_reported_and_never_retried(autojump_clock: trio.testing.MockClock) -> None:
    world = CloudCluster()
    world.answers = [(CloudRefusal("AWS: VcpuLimitExceeded: your limit of 5"), False)]
    await world.lead(300, world.request_machine)
    assert len(world.asked) == 1
    assert (world.fsm().phase, world.fsm().message) == (
        MachinePhase.FAILED,
        "AWS: VcpuLimitExceeded: your limit of 5",
    )
    assert not world.feed.state.join_tokens
    (alert,) = world.feed.state.alerts.values()
    assert alert.message == "machine m1: AWS: VcpuLimitExceeded: your limit of 5"
    await world.lead(90000)
    assert not world.feed.state.cloud_machines
    assert not world.feed.state.alerts


async def test_a_machine_that_never_joins_is_reported_and_deleted(autojump_clock: trio.testing.MockClock) -> None:
    world = CloudCluster()
    await world.lead(JOIN_WITHIN_S + 120, world.request_machine)
    assert list(world.deleted) == ["i-0"]
    assert world.deleted["i-0"] >= JOIN_WITHIN_S
    (alert,) = world.feed.state.alerts.values()
    assert "machine m1: the machine did not join within 20 min: it has not reported to any node" in alert.message


def report_stage(world: CloudCluster, stage: MachineJoinStage | None, text: str = "") -> None:
    if stage is not None:
        world.feed.accepted(make_stage_report(world.feed.state, world.fsm(), stage, text))


@pytest.mark.parametrize(
    ("reported", "listed", "cause", "no_cause"),
    [
        (None, {}, "These addresses are private, so `network` must be", "install"),
        (None, {"state": "stopped"}, "the provider shows it as stopped", "reach"),
        (None, {"id": "another", "operation": "another"}, "the provider no longer has it", "reach"),
        (MachineJoinStage.INSTALLING, {}, "did not finish. It has no public address", "reach"),
        (
            MachineJoinStage.INSTALL_FAILED,
            {"public_ip": "192.0.2.1"},
            "its installation failed: no pip",
            "NAT",
        ),
        (MachineJoinStage.INSTALLED, {}, "no node has admitted it. It must reach", "http"),
    ],
)
async def test_the_reason_for_a_missing_node_matches_the_reported_progress(
    autojump_clock: trio.testing.MockClock,
    reported: MachineJoinStage | None,
    listed: dict[str, str],
    cause: str,
    no_cause: str,
) -> None:
    world = CloudCluster()
    await world.lead(10, world.request_machine)
    at, instance, order = world.made[0]
    world.made[0] = (at, replace(instance, **listed), order)
    report_stage(world, reported, "no pip" if reported is MachineJoinStage.INSTALL_FAILED else "")
    await world.lead(JOIN_WITHIN_S + 120)
    assert world.fsm().phase is MachinePhase.FAILED
    assert cause in world.fsm().message
    assert no_cause not in world.fsm().message


async def test_a_machine_that_has_joined_shows_no_earlier_error(autojump_clock: trio.testing.MockClock) -> None:
    world = CloudCluster()
    await _join_machine(world)
    report_stage(world, MachineJoinStage.INSTALL_FAILED, "apt is locked")
    await world.lead(10)
    assert (world.fsm().message, world.fsm().stage) == ("it has joined", MachineJoinStage.JOINED)


async def test_a_broken_machine_is_deleted_and_a_failed_deletion_is_shown(
    autojump_clock: trio.testing.MockClock,
) -> None:
    world = CloudCluster()
    world.is_broken, world.refusal = True, CloudRefusal("it is protected")
    await world.lead(3600, world.request_machine)
    assert (world.fsm().phase, world.fsm().instance_id) == (MachinePhase.DELETING, "i-0")
    (alert,) = world.feed.state.alerts.values()
    assert alert.message.endswith("still billed: start_server failed. Not deleted yet: it is protected")
    world.refusal = None
    await world.lead(300)
    assert (len(world.made), list(world.deleted)) == (1, ["i-0"])
    assert (world.fsm().phase, world.fsm().message) == (MachinePhase.FAILED, "start_server failed")


async def test_a_machine_is_forgotten_only_when_it_is_gone(autojump_clock: trio.testing.MockClock) -> None:
    """The provider accepts the deletion, which then fails."""
    world = CloudCluster()
    await world.lead(10, world.request_machine)
    world.feed.accepted(c.DeleteCloudMachine(name="m1"))
    await world.lead(8)
    assert world.deleted.pop("i-0")
    assert world.fsm().phase is MachinePhase.DELETING
    await world.lead(60)
    assert list(world.deleted) == ["i-0"]
    assert not world.feed.state.cloud_machines


async def test_a_machine_that_has_lost_its_tags_is_deleted(autojump_clock: trio.testing.MockClock) -> None:
    world = CloudCluster()
    await world.lead(10, world.request_machine)
    at, instance, order = world.made[0]
    bare = replace(instance, cluster="", operation="")
    world.made = [(at, replace(bare, id="namesake"), order), (at, bare, order)]
    world.feed.accepted(c.DeleteCloudMachine(name="m1"))
    await world.lead(300)
    assert list(world.deleted) == ["i-0"]
    assert not world.feed.state.cloud_machines


async def test_a_node_is_drained_before_its_machine_is_deleted(autojump_clock: trio.testing.MockClock) -> None:
    world = CloudCluster()
    await world.lead(10, world.request_machine)
    joining = world.fsm().joining
    assert joining is not None
    world.feed.accepted(
        c.UseJoinToken(joining.token_id, "n9"),
        c.AddNode(node_id="n9", facts=facts(9)),
        c.StartNode("n9", boot_id="n9-1", facts=facts(9)),
        c.DeployApp(spec=spec("web")),
    )
    (task,) = world.feed.tasks()
    world.feed.accepted(c.PlaceTasks([c.Placement(task_id=task.id, node_id="n9")]), c.DeleteCloudMachine(name="m1"))
    await world.lead(300)
    assert world.feed.state.nodes["n9"].draining
    assert not world.deleted, "its container has no other place yet"
    assert world.fsm().message.startswith("containers left: 1 (web: ")
    world.feed.accepted(c.DeleteApp("web"), c.ReportTasks("n9", removed=[task.id]))
    await world.lead(300)
    assert list(world.deleted) == ["i-0"]
    assert "n9" not in world.feed.state.nodes
    assert not world.feed.state.cloud_machines


async def test_only_machines_of_this_cluster_are_deleted(autojump_clock: trio.testing.MockClock) -> None:
    """Another cluster's machine may have the same operation after a backup was restored."""
    world = CloudCluster()
    await world.lead(10, world.request_machine)
    at, instance, order = world.made[0]
    world.made[0] = (at, replace(instance, cluster="another"), order)
    world.feed.accepted(c.DeleteCloudMachine(name="m1"))
    await world.lead(300)
    assert not world.deleted
    assert not world.feed.state.cloud_machines


async def _join_machine(world: CloudCluster) -> None:
    """Machine m1 is node n9."""
    await world.lead(10, world.request_machine)
    joining = world.fsm().joining
    assert joining is not None
    world.feed.accepted(
        c.UseJoinToken(joining.token_id, "n9"),
        c.AddNode(node_id="n9", facts=facts(9)),
        c.StartNode("n9", boot_id="n9-1", facts=facts(9)),
    )


_IMAGE = ImageVersion(digest="sha256:" + "a" * 64, size_bytes=1, blobs=[], holders=["n9"])
_DATA = {
    "the data of volume db": c.CreateVolume(Volume(name="db", created_at_s=0.0, node_id="n9")),
    "the only copy of image web:1": c.PushImage(namespace="default", image="web:1", version=_IMAGE),
}
_FATES = {
    "ready": [],
    "lost": [c.SetNodeStatus("n9", NodeStatus.READY, NodeStatus.LOST)],
    "removed": [c.RemoveNode("n9", force=True)],
}


@pytest.mark.parametrize("fate", _FATES)
@pytest.mark.parametrize("data", _DATA)
async def test_a_machine_with_data_is_deleted_only_by_force(
    autojump_clock: trio.testing.MockClock, data: str, fate: str
) -> None:
    """The node that is ready leaves without finding a node that takes its image."""
    world = CloudCluster()
    await _join_machine(world)
    world.feed.accepted(_DATA[data], *_FATES[fate], c.DeleteCloudMachine(name="m1"))
    await world.lead(600)
    assert not world.deleted
    assert world.fsm().message.startswith(f"it has {data}: ")
    world.feed.accepted(c.DeleteCloudMachine(name="m1", force=True))
    await world.lead(60)
    assert list(world.deleted) == ["i-0"]


async def test_a_machine_with_the_volume_of_a_global_app_stays(autojump_clock: trio.testing.MockClock) -> None:
    """Each node has its own data in such a volume, and the volume's row names only one of them."""
    world = CloudCluster()
    await _join_machine(world)
    world.feed.accepted(c.CreateVolume(Volume(name="spool", created_at_s=0.0, node_id="n1")))
    copy = LiveCopy(id="spool@n9", volume="spool", node_id="n9", engine_name="spool-9", status="present")
    state = replace(world.feed.state, live_copies=world.feed.state.live_copies.set(copy.id, copy))
    assert describe_data_at_risk(state, "n9") == "it has the data of volume spool"


async def test_a_machine_with_a_volume_replica_stays_until_another_node_has_one(
    autojump_clock: trio.testing.MockClock,
) -> None:
    world = CloudCluster()
    await _join_machine(world)
    feed = world.feed
    feed.accepted(*(c.ReportPool(StoragePoolReport(node_id=each, kind="file")) for each in feed.state.nodes))
    volume = Volume(name="db", created_at_s=0.0, node_id="n1")
    feed.accepted(c.CreateVolume(volume, policy=VolumePolicy(volume="db", copies=2)))
    feed.accepted(c.ReportCopies("n1", present=(CopyName("db", feed.state.live_copies["db@n1"].engine_name),)))

    def arrange(*mirrors: str) -> None:
        replaced = {group.id: group.epoch for group in feed.state.volume_groups.values()}
        feed.accepted(c.ArrangeGroups("n1", replaced, (GroupPlan(("db",), mirrors),)))

    feed.accepted(c.DeleteCloudMachine(name="m1"))
    for mirrors, reason in (
        (("n9",), "no other node can take"),
        (("n2", "n9"), "until the one on node n2 is complete"),
    ):
        arrange(*mirrors)
        await world.lead(600)
        assert not world.deleted
        assert reason in world.fsm().message
    arrange("n2")
    await world.lead(60)
    assert list(world.deleted) == ["i-0"]
