"""Tests cloud machine commands: linking a node to its machine, and ignoring late reports."""

from msgspec.structs import replace

from consensus import commands as c
from consensus.model.cloud_machine import CloudMachine, Joining, MachinePhase, MachineSpec
from consensus.model.cloud_provider import CloudProvider
from consensus.model.join_token import JoinToken
from consensus.outcomes import Refusal
from tests.consensus.making import Feed, facts

PROVIDER = CloudProvider(name="aws", provider_type="aws", region="eu-west-1")
TOKEN = JoinToken(id="t1", secret_hash="", created_by="admin", created_at_s=0.0, uses=1)
MACHINE = CloudMachine(
    name="m1",
    spec=MachineSpec(provider="aws", instance_type="t3.micro", labels={"disk": "ssd"}),
    operation="op1",
    created_at_s=0.0,
    joining=Joining(token_id="t1", servers=(), members=(), until_s=1e10),
)


def make_feed() -> Feed:
    feed = Feed()
    feed.accepted(c.CreateCloudProvider(PROVIDER))
    return feed


def test_a_machine_is_linked_to_the_node_that_joins_with_its_token() -> None:
    cluster = make_feed()
    cluster.accepted(c.CreateCloudMachine(machine=MACHINE, token=TOKEN))
    cluster.accepted(
        c.ReportCloudMachine(name="m1", operation="op1", phase=MachinePhase.CREATED, instance_id="i-1", zone="a")
    )
    cluster.accepted(c.UseJoinToken("t1", "n9"), c.AddNode(node_id="n9", facts=facts()))
    assert cluster.state.cloud_machines["m1"].node_id == "n9"
    assert cluster.state.nodes["n9"].labels == {"hivemind.machine": "m1", "topology.zone": "a", "disk": "ssd"}


def test_a_deleted_machine_stays_deleted_and_its_token_is_revoked() -> None:
    cluster = make_feed()
    cluster.accepted(
        c.CreateCloudMachine(machine=MACHINE, token=TOKEN), c.DeleteCloudMachine(name="m1", reason="too many")
    )
    assert not cluster.state.join_tokens
    cluster.accepted(c.ReportCloudMachine(name="m1", operation="op1", phase=MachinePhase.CREATED, instance_id="i-1"))
    machine = cluster.state.cloud_machines["m1"]
    assert (machine.phase, machine.instance_id, machine.message) == (MachinePhase.DELETING, "i-1", "too many")
    assert isinstance(cluster(c.CreateCloudMachine(machine=MACHINE)), Refusal)
    assert isinstance(cluster(c.DeleteCloudProvider(name="aws")), Refusal)
    assert isinstance(cluster(c.UpdateCloudProvider(replace(PROVIDER, region="eu-west-2"))), Refusal)
    assert isinstance(cluster(c.ForgetCloudMachine(name="m1", operation="op0")), Refusal)
    cluster.accepted(c.ForgetCloudMachine(name="m1", operation="op1"), c.DeleteCloudProvider(name="aws"))


def test_a_failed_machine_can_be_replaced() -> None:
    cluster = make_feed()
    cluster.accepted(c.CreateCloudMachine(machine=MACHINE, token=TOKEN))
    cluster.accepted(
        c.ReportCloudMachine(name="m1", operation="op1", phase=MachinePhase.FAILED, message="quota exceeded")
    )
    assert cluster.state.cloud_machines["m1"].message == "quota exceeded"
    cluster.accepted(c.CreateCloudMachine(machine=replace(MACHINE, operation="op2")))
    assert isinstance(cluster(c.ReportCloudMachine(name="m1", operation="op1", phase=MachinePhase.FAILED)), Refusal), (
        "a report about the earlier machine"
    )


def test_providers_must_reference_an_existing_secret() -> None:
    outcome = make_feed()(c.CreateCloudProvider(replace(PROVIDER, name="b", secret="nope")))
    assert isinstance(outcome, Refusal)
    assert "secret: there is no secret 'nope'" in outcome.message
