"""Tests volume handover when a node leaves or shuts down. The other components are simulated."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from consensus import commands as c
from consensus.model.node import NodeStatus
from consensus.model.volume_copies import CopyName
from consensus.replica.proposer import CommittedCommand
from hivemind.lifecycle import shutdown_handover
from hivemind.lifecycle.leaving import DRAIN_TIMEOUT_S, LeaveHandler
from hivemind.lifecycle.shutdown_handover import ShutdownHandover
from hivemind.lifecycle.writer_handover import WriterHandover
from runtime.peers.errors import PeerRefusal
from tests.hivemind.orchestrator.test_volume_groups import Cluster, make_replicated


def make_proposer(cluster):
    async def propose(command, timeout_s=10.0):
        await trio.lowlevel.checkpoint()
        outcome = cluster(command)
        return CommittedCommand(cluster.fsm.index, outcome)

    return SimpleNamespace(propose=propose)


@asynccontextmanager
async def run_in_background(work):
    """Yields an event that is set when `work` has returned."""
    done = trio.Event()

    async def run():
        await work()
        done.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await trio.sleep(1)
        yield done
        nursery.cancel_scope.cancel()


async def finishes_within(done, within_s=1.0):
    with trio.move_on_after(within_s):
        await done.wait()
    return done.is_set()


# -- leaving


def make_leaving(cluster, node_id="n1"):
    async def nothing(**_):
        await trio.lowlevel.checkpoint()

    raft = SimpleNamespace(is_leader=False, leadership=SimpleNamespace(voters=()))
    return LeaveHandler(node_id, cluster.fsm, make_proposer(cluster), raft, SimpleNamespace(leave=nothing), nothing)


@pytest.mark.parametrize("replicas", [0, 1])
async def test_a_node_leaves_only_when_its_volume_has_moved_and_is_fully_replicated_again(autojump_clock, replicas):
    cluster = make_replicated(app={"replicas": replicas})
    leaving = make_leaving(cluster)
    await leaving.serve("", None)
    async with run_in_background(leaving.run) as left:
        cluster.settle()
        assert not await finishes_within(left, 3 * DRAIN_TIMEOUT_S)
        cluster.hand_over()
        assert not await finishes_within(left, 3 * DRAIN_TIMEOUT_S)
        cluster.complete()
        assert await finishes_within(left)
    assert "n1" not in cluster.state.nodes
    assert (cluster.group.writer, cluster.group.mirror_ids) == ("n2", ["n3"])


@pytest.mark.parametrize(("nodes", "waits"), [(2, False), (3, True)])
async def test_a_volume_replica_waits_for_its_replacement_if_one_is_possible(autojump_clock, nodes, waits):
    """The leader has not chosen the replacement yet."""
    leaving = make_leaving(make_replicated(nodes), "n2")
    await leaving.serve("", None)
    async with run_in_background(leaving.run) as left:
        assert await finishes_within(left, 3 * DRAIN_TIMEOUT_S) is not waits


async def test_the_last_volume_replica_stays_until_a_user_activates_its_node(autojump_clock):
    cluster = make_replicated()
    cluster.lose_writer()
    leaving = make_leaving(cluster, "n2")
    await leaving.serve("", None)
    async with run_in_background(leaving.run) as left:
        assert not await finishes_within(left, 3 * DRAIN_TIMEOUT_S)
        cluster.accepted(c.SetMaintenance(node_id="n2", enable=False))
        cluster.set_status("n1", NodeStatus.READY)
        assert not await finishes_within(left, 3 * DRAIN_TIMEOUT_S)
        assert not leaving.under_way
        assert cluster.state.nodes["n2"].schedulable


async def test_a_node_with_a_not_yet_replicated_volume_refuses_to_leave(autojump_clock):
    cluster = Cluster(2)
    cluster.accepted(c.SetMaintenance(node_id="n2", enable=True))
    cluster.create(copies=2)
    cluster.deploy()
    with pytest.raises(PeerRefusal, match="volume data has no copy on another node"):
        await make_leaving(cluster).serve("", None)


# -- shutdown


def make_shutdown(cluster, *, is_stopping=True, has_leader=True, is_replaced=False):
    async def ask():
        assert is_stopping is not None, "systemd is asked without need"
        return is_stopping

    queries = {"has_leader": lambda: has_leader, "is_final": ask, "is_replaced": lambda: is_replaced}
    return ShutdownHandover("n1", cluster.fsm, make_proposer(cluster), **queries)


async def test_a_shutdown_waits_for_the_handover_and_tries_the_next_replica(autojump_clock):
    cluster = make_replicated(copies=3)
    async with run_in_background(make_shutdown(cluster).hand_over) as done:
        first = cluster.group.handover
        assert (first.to, first.reason) == ("n2", "shutdown")
        cluster.accepted(c.CancelHandover("data", first.since_s, "its disk is full"))
        assert not await finishes_within(done)
        cluster.hand_over()
        assert not await finishes_within(done), "after the reboot, the old data would be a kept copy"
        [old] = cluster.state.discarded_copies.values()
        cluster.accepted(c.ReportCopies("n1", absent=(CopyName("data", old.engine_name),)))
        assert await finishes_within(done)
    assert cluster.group.writer == "n3"


async def test_a_restart_of_the_daemon_moves_nothing(autojump_clock):
    cluster = make_replicated()
    before = cluster.fsm.index
    await make_shutdown(cluster, is_stopping=False).hand_over()
    await make_shutdown(Cluster(), is_stopping=None).hand_over()
    assert cluster.fsm.index == before


@pytest.mark.parametrize(("failover", "moves"), [("auto", True), ("manual", False)])
async def test_an_upgrade_restart_moves_volumes_that_could_fail_over(autojump_clock, failover, moves):
    cluster = make_replicated(failover=failover)
    async with run_in_background(make_shutdown(cluster, is_stopping=False, is_replaced=True).hand_over) as done:
        assert (cluster.group.handover is not None, done.is_set()) == (moves, not moves)


def make_upgrade_handover(cluster):
    options = {"reason": "move", "has_leader": lambda: True, "leaderless_s": 10.0}
    return WriterHandover("n1", cluster.fsm, make_proposer(cluster), **options)


@pytest.mark.parametrize("is_users", [False, True])
async def test_a_cancelled_upgrade_cancels_only_its_own_move(autojump_clock, is_users):
    cluster, limit = make_replicated(), trio.move_on_after(900)
    if is_users:
        cluster.accepted(c.BeginHandover("data", "n2"))
    async with run_in_background(lambda: make_upgrade_handover(cluster).hand_over([cluster.group], limit)) as done:
        assert cluster.group.handover is not None
        limit.cancel()
        assert await finishes_within(done)
    assert (cluster.group.handover is not None) == is_users


async def test_only_a_shutdown_overrides_min_available(autojump_clock):
    cluster = make_replicated(app={"min_available": 1})
    problems = await make_upgrade_handover(cluster).hand_over([cluster.group], trio.move_on_after(900))
    assert ("min_available" in problems["data"], cluster.group.handover) == (True, None)
    async with run_in_background(make_shutdown(cluster).hand_over):
        assert cluster.group.handover is not None


async def test_a_shutdown_does_not_wait_for_a_full_sync(autojump_clock):
    cluster = make_replicated()
    cluster.accepted(c.ReportMirror(cluster.group.id, cluster.group.epoch, "n2", current=False))
    before = cluster.fsm.index
    await make_shutdown(cluster).hand_over()
    assert cluster.fsm.index == before


@pytest.mark.parametrize(
    ("cause", "limit_s"),
    [("longer", shutdown_handover.MAX_HANDOVER_S), ("no leader", shutdown_handover.LEADERLESS_S), ("stopping, too", 1)],
)
async def test_a_shutdown_stops_waiting_in_time(autojump_clock, cause, limit_s):
    cluster = make_replicated()
    async with run_in_background(make_shutdown(cluster, has_leader=cause != "no leader").hand_over) as done:
        if cause == "stopping, too":
            cluster.set_status("n2", NodeStatus.RESTARTING)
        assert await finishes_within(done, limit_s)
    assert cluster.group.handover is None
    assert cause in cluster.group.setback.problem
