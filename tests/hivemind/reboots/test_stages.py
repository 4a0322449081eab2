"""Tests the checks before a reboot and the reboot stages, on a replicated state without daemons."""

from itertools import combinations

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.commands.reboot import RebootPosition
from consensus.model.floating_address import FloatingAddress
from consensus.outcomes import Refusal
from consensus.queries.operations.reboots import find_latest_reboot
from hivemind.reboots import downtime
from hivemind.reboots.machine_rebooter import MachineStatus
from hivemind.reboots.node_inspection import fetch_address_holders
from hivemind.reboots.stages import RebootObservation, SendRebootRequest, decide_next_reboot_step
from runtime.addresses.rpcs import AddressStatus
from runtime.container_access import NodeUnreachable
from tests.consensus.apply import overlaps
from tests.consensus.making import running
from tests.hivemind.orchestrator.test_volume_drains import drain
from tests.hivemind.orchestrator.test_volume_groups import Cluster, make_replicated

ALL = ("n1", "n2", "n3")
ADDRESS = "203.0.113.50"


def decide_next_stage(cluster, *, boot="first", ordered_by="", **changes):
    """Return the leader's decision about n1."""
    machine = MachineStatus(boot=boot, daemon=cluster.state.nodes["n1"].boot_id, ordered_by=ordered_by)
    seen = RebootObservation(leader_id="n2", voters=ALL, up=frozenset(ALL), machine=machine)
    return decide_next_reboot_step(cluster.state, find_latest_reboot(cluster.state), replace(seen, **changes))


def advance_reboot(cluster, **seen):
    decision = decide_next_stage(cluster, **seen)
    assert isinstance(decision, c.AdvanceReboot), decision
    cluster.accepted(decision)


def begin_reboot(cluster, *, accept_gap=False):
    cluster.accepted(c.BeginReboot(("n1", "n2"), accept_gap, 60.0))
    advance_reboot(cluster)
    return cluster


def list_downtime(state, node_id, voters, up):
    return downtime.predict_downtime(state, node_id, voters, up, {})


def test_quorum_loss_is_predicted_exactly_if_the_other_live_voters_are_not_majority():
    state = Cluster().state
    for voters in (ALL, (*ALL, "n4"), (*ALL, "n4", "n5")):
        for count in range(len(voters)):
            for others in combinations(voters[1:], count):
                found = list_downtime(state, "n1", voters, {"n1", *others})
                assert bool(found) == (2 * count <= len(voters)), (voters, others)
    assert list_downtime(state, "n1", ["n2"], {"n1"}) == []
    assert list_downtime(state, "n1", ["n1"], {"n1", "n2"}) == [], "the drain passes the vote on"
    assert list_downtime(state, "n1", ["n1"], {"n1"})


def test_a_volume_causes_downtime_unless_a_complete_replica_can_take_over():
    assert list_downtime(make_replicated().state, "n1", ALL, ALL) == []

    lone = Cluster()
    lone.create(pooled=True)
    lone.deploy()
    (gap,) = list_downtime(lone.state, "n1", ALL, ALL)
    assert gap.startswith("app db would stop: its volume data has no replica")
    assert list_downtime(lone.state, "n2", ALL, ALL) == []

    assert "min_available" in list_downtime(make_replicated(app={"min_available": 1}).state, "n1", ALL, ALL)[0]

    crowded = make_replicated(app={"cpu": 4})
    crowded.deploy("big", volumes=(), replicas=2, cpu=4)
    assert "no other node can take its volume data" in list_downtime(crowded.state, "n1", ALL, ALL)[0]
    assert "app big would have only 1 of 2 replicas" in list_downtime(crowded.state, "n2", ALL, ALL)[0]


def place_address(*, held, fit):
    return {ADDRESS: downtime.AddressHolders(set(held.split()), set(fit.split()))}


def test_an_address_that_no_other_node_can_take_causes_downtime():
    cluster, alone = Cluster(), place_address(held="n1", fit="n1")
    assert [bool(downtime.predict_downtime(cluster.state, each, ALL, ALL, alone)) for each in ALL] == [
        True,
        False,
        False,
    ]
    begin_reboot(cluster, accept_gap=True)
    assert ADDRESS in decide_next_stage(cluster, addresses=place_address(held="n1", fit="n2")).message
    advance_reboot(cluster, addresses=place_address(held="n1", fit=""))


def test_an_address_leaves_before_the_reboot_and_may_return_before_the_next():
    cluster = Cluster()
    cluster.accepted(c.BeginReboot(("n1", "n2"), False, 60.0))
    advance_reboot(cluster, addresses=place_address(held="n1", fit="n1 n2"))
    assert "still holds" in decide_next_stage(cluster, addresses=place_address(held="n1", fit="")).message
    advance_reboot(cluster, addresses=place_address(held="n2", fit="n2"))
    advance_reboot(cluster, boot="second")
    assert "not ready to hold" in decide_next_stage(cluster, addresses=place_address(held="n2", fit="n2")).message
    advance_reboot(cluster, addresses=place_address(held="n2", fit="n1 n2"))


async def test_an_unresponsive_node_may_hold_an_address_and_one_with_a_problem_cannot_take_it():
    class Nodes:
        async def call(self, node_id, service, request):
            if node_id == "n1":
                raise NodeUnreachable("no answer")
            return {ADDRESS: AddressStatus(problem="its link is down" if node_id == "n2" else "")}

    cluster = Cluster()
    cluster.accepted(c.CreateAddress(FloatingAddress(address=ADDRESS, created_at_s=1.0)))
    assert await fetch_address_holders(Nodes(), cluster.state) == place_address(held="n1", fit="n3")


@pytest.mark.parametrize("accept_gap", [False, True])
def test_a_machine_reboots_after_its_volume_has_moved_and_the_next_after_the_replica_is_in_sync(accept_gap):
    cluster = begin_reboot(make_replicated(), accept_gap=accept_gap)
    drain(cluster)
    assert "volume data moves to node n2" in decide_next_stage(cluster).message
    cluster.hand_over()
    assert decide_next_stage(cluster, leader_id="n1").message == "the node is still the leader"
    advance_reboot(cluster)
    assert decide_next_stage(cluster) == SendRebootRequest()
    assert isinstance(decide_next_stage(cluster, ordered_by=find_latest_reboot(cluster.state).id), c.DelayReboot)
    assert decide_next_stage(cluster, machine=None).message == "the machine is not back"
    advance_reboot(cluster, boot="second")
    assert not cluster.state.nodes["n1"].maintenance
    assert decide_next_stage(cluster).message == "volume data has 1 of 2 copies"
    cluster.complete()
    advance_reboot(cluster, boot="second")
    assert find_latest_reboot(cluster.state).step.node_id == "n2"


def test_quorum_loss_after_the_check_delays_the_reboot_request():
    cluster, up = begin_reboot(Cluster()), frozenset({"n1", "n2"})
    assert "quorum" in decide_next_stage(cluster, up=up).message
    advance_reboot(cluster)
    assert "quorum" in decide_next_stage(cluster, up=up).message
    cluster.accepted(decide_next_stage(cluster, up=up, is_overdue=True))
    assert (find_latest_reboot(cluster.state).status, cluster.state.nodes["n1"].maintenance) == ("failed", False)


def test_a_status_from_before_the_reboot_does_not_count_as_recovered():
    cluster = Cluster()
    cluster.create(pooled=True)
    cluster.deploy()
    begin_reboot(cluster, accept_gap=True)
    advance_reboot(cluster)
    advance_reboot(cluster, boot="second")
    assert decide_next_stage(cluster).message == "app db has 0 of 1 replicas"
    cluster.report(replace(running(), started_at_s=5000.0), cluster.tasks("db")[0].id)
    advance_reboot(cluster)


@pytest.mark.parametrize("stages", [0, 1])
@pytest.mark.parametrize("order", [c.CancelReboot(), c.SetMaintenance(node_id="n1", enable=False, drain=False)])
def test_no_reboot_request_follows_a_cancel_or_an_activation(stages, order):
    cluster = begin_reboot(Cluster())
    for _ in range(stages):
        advance_reboot(cluster)
    run = find_latest_reboot(cluster.state)
    cluster.accepted(order)
    if find_latest_reboot(cluster.state).status == "running":
        cluster.accepted(decide_next_stage(cluster))
    assert (find_latest_reboot(cluster.state).status, cluster.state.nodes["n1"].maintenance) == ("cancelled", False)
    assert isinstance(cluster(c.AdvanceReboot(RebootPosition(run.id, "n1", run.step.stage))), Refusal)


def test_the_next_reboot_waits_for_a_node_that_is_down_again_even_if_downtime_is_accepted():
    cluster = begin_reboot(Cluster(), accept_gap=True)
    advance_reboot(cluster)
    advance_reboot(cluster, boot="second")
    assert decide_next_stage(cluster, machine=None, up=frozenset({"n2", "n3"})).message == "the node is not ready again"
    advance_reboot(cluster, boot="second")


def test_a_reboot_does_not_drain_a_node_that_a_restore_needs():
    site = overlaps.make_cluster()
    overlaps.fetch(site)
    site.accepted(c.BeginReboot(("n1",), True, 60.0))
    assert (
        decide_next_stage(site).message
        == "waiting for restore 1 of stack default (`hivemind backup undo default` ends it)"
    )


@pytest.mark.parametrize("accept_gap", [False, True])
def test_a_hung_migration_on_the_node_is_interrupted_only_at_the_timeout_and_if_downtime_is_accepted(accept_gap):
    site = overlaps.make_cluster()
    site.accepted(c.DeleteApp("db"))
    overlaps.stop_tasks(site)
    site.accepted(c.DeleteVolume("data"))
    overlaps.start_task(site, overlaps.add_migration(site), "n1")
    site.accepted(c.BeginReboot(("n1",), accept_gap, 60.0))
    site.accepted(c.AdvanceReboot(RebootPosition(find_latest_reboot(site.state).id, "n1", "checking")))
    assert "`hivemind stop migrate -n default` ends it" in decide_next_stage(site).message
    assert isinstance(decide_next_stage(site, is_overdue=True), c.AdvanceReboot if accept_gap else c.EndReboot)
