"""Tests resetting client connections to a replaced volume writer and to replicas that lose their network."""

from ipaddress import ip_address

import pytest
import trio
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.node import NodeStatus
from consensus.model.task import NETWORK_HOLDER, TaskState
from hivemind.cluster.connection_reset import ConnectionResetter, reset_old_writer_connections
from runtime.tasks.status_transitions import mark_interrupted
from tests.consensus.making import running, spec
from tests.hivemind.orchestrator.test_volume_groups import make_replicated

OLD, OLD6 = "10.0.1.2", "fd00::2"


class NoMachineOff:
    off = frozenset()

    async def wait_changed(self, before):
        await trio.sleep_forever()


class Daemon:
    """`reset` has those of the database's addresses and of `also` whose connections it has ended. It is n3's."""

    def __init__(self, nursery, cluster, caught_up=trio.lowlevel.checkpoint, also=()):
        self.reset, self.tickled, self._also = set(), set(), also
        nursery.start_soon(ConnectionResetter(cluster.fsm, "n3", NoMachineOff(), self._note, caught_up).run)

    async def _note(self, subnets, spared):
        known = (OLD, OLD6, *self._also)
        found = {each for each in known if any(ip_address(each) in one for one in subnets)}
        self.reset |= found - set(spared())
        self.tickled |= found & set(spared())
        return 1


def make_serving(**policy):
    cluster = make_replicated(**policy)
    cluster.report(replace(running(), ip_address=OLD, ip6_address=OLD6), cluster.tasks("db")[0].id)
    return cluster


def promote_replica(cluster):
    cluster.accepted(c.PromoteCopy("data"))
    cluster.finish(cluster.choose(n2=12))
    cluster.settle()
    assert cluster.group.writer == "n2"


def restore_node(cluster):
    cluster.set_status("n1", NodeStatus.READY)


def change_volume_group(cluster):
    before = cluster.group.id
    cluster.deploy("worker", ["data", "wal"])
    assert cluster.group.id != before


STEPS = [lambda cluster: cluster.lose_writer(), promote_replica, restore_node, change_volume_group]


@pytest.mark.parametrize("failover", ["auto", "manual"])
@pytest.mark.parametrize("missed", range(len(STEPS) + 1))
async def test_clients_of_the_former_writer_are_reset_whatever_the_daemon_missed(
    autojump_clock, nursery, failover, missed
):
    cluster = make_serving(failover=failover)
    for step in STEPS[:missed]:
        step(cluster)
    daemon = Daemon(nursery, cluster)
    for step in STEPS[missed:]:
        await trio.sleep(30)
        step(cluster)
    await trio.sleep(30)
    assert daemon.reset == {OLD, OLD6}


@pytest.mark.parametrize(("failover", "reset"), [("auto", {OLD, OLD6}), ("manual", set())])
async def test_only_a_fenced_writer_loses_its_clients_before_the_promotion(autojump_clock, nursery, failover, reset):
    cluster = make_serving(failover=failover)
    daemon = Daemon(nursery, cluster)
    cluster.lose_writer()
    await trio.sleep(30)
    assert daemon.reset == reset


async def test_a_later_replica_at_the_same_address_keeps_its_clients(autojump_clock, nursery):
    cluster = make_serving()
    for step in STEPS:
        step(cluster)
    cluster.accepted(c.DeployApp(spec("web")))
    cluster.settle()
    cluster.report(replace(running(), ip_address=OLD), cluster.tasks("web")[0].id)
    daemon = Daemon(nursery, cluster)
    await trio.sleep(30)
    assert daemon.reset == {OLD6}


async def test_a_failover_that_was_cancelled_while_the_daemon_was_down_resets_nothing(autojump_clock, nursery):
    cluster, caught_up = make_serving(), trio.Event()
    cluster.lose_writer()
    daemon = Daemon(nursery, cluster, caught_up.wait)
    await trio.sleep(30)
    restore_node(cluster)
    cluster.accepted(c.CancelFailover(cluster.group.id, cluster.group.failover.id))
    caught_up.set()
    await trio.sleep(30)
    assert daemon.reset == set()


@pytest.mark.parametrize(
    ("change", "reset"),
    [
        (mark_interrupted, {OLD, OLD6}),
        (lambda status: replace(status, ip_address="10.0.1.3"), {OLD}),
        (lambda status: replace(status, message="something else"), set()),
        (lambda status: replace(status, state=TaskState.STOPPING), set()),
    ],
    ids=["its engine stops", "another address", "the same address", "an orderly stop"],
)
async def test_clients_are_reset_when_a_running_replica_loses_its_address(autojump_clock, nursery, change, reset):
    cluster = make_serving()
    daemon = Daemon(nursery, cluster)
    await trio.sleep(30)
    (task,) = cluster.tasks("db")
    cluster.report(change(task.status), task.id)
    await trio.sleep(30)
    assert daemon.reset == reset


@pytest.mark.parametrize(("status", "reset"), [(NodeStatus.READY, {"10.0.1.9"}), (NodeStatus.RESTARTING, set())])
async def test_a_starting_daemon_resets_clients_of_addresses_that_no_replica_has(
    autojump_clock, nursery, status, reset
):
    """Not those of its own node, or of one without a daemon: the cluster may not know all replicas there."""
    cluster = make_serving()
    cluster.set_status("n1", status)
    nodes = cluster.state.nodes
    for number in (1, 3):
        nodes = nodes.set(f"n{number}", replace(nodes[f"n{number}"], subnet=f"10.0.{number}.0/24"))
    cluster.fsm.state = replace(cluster.state, nodes=nodes)
    daemon = Daemon(nursery, cluster, also=("10.0.1.0", "10.0.1.1", "10.0.1.9", "10.0.3.9"))
    await trio.sleep(30)
    assert daemon.reset == reset


@pytest.mark.parametrize(("node_id", "reset"), [("n1", {OLD, OLD6}), ("n2", set())])
async def test_a_node_resets_the_clients_of_its_own_replaced_writers(node_id, reset):
    cluster, found = make_serving(), set()
    cluster.lose_writer()
    promote_replica(cluster)

    async def note(subnets, spared):
        found.update(str(each.network_address) for each in subnets)
        return 0

    await reset_old_writer_connections(cluster.fsm, node_id, note)
    assert found == reset


async def test_tickle_acks_are_sent_when_a_replica_regains_its_address(autojump_clock, nursery):
    cluster = make_serving()
    (task,) = cluster.tasks("db")
    cluster.accepted(
        c.ReportTasks("n1", [c.TaskReport(task.id, mark_interrupted(task.status), None, {NETWORK_HOLDER: task.status})])
    )
    assert cluster.tasks("db")[0].addresses == (OLD, OLD6)
    daemon = Daemon(nursery, cluster)
    await trio.sleep(30)
    assert not daemon.tickled
    cluster.report(task.status, task.id)
    await trio.sleep(30)
    assert (daemon.reset, daemon.tickled) == (set(), {OLD, OLD6})
