"""Tests that a wiped machine that rejoins under a former sole voter's name does not become a second leader."""

import shutil
import time

import pytest
from msgspec.structs import replace

from consensus.raft import offline_tools
from consensus.raft.node import RaftNode
from hivemind.node import assembly
from tests.sim.cluster.test_partial_faults import read_data, send_write
from tests.support.leaders import leader, wait_all_voting
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def rafts(monkeypatch):
    """The newest Raft node of each name. Small batches let a short log take several messages, as a long one does."""
    made = {}

    def make(*, node_id, config, **parts):
        config = replace(config, batch_entries=4, tail_entries_kept=0)
        made[node_id] = RaftNode(node_id=node_id, config=config, **parts)
        return made[node_id]

    monkeypatch.setattr(assembly, "RaftNode", make)
    return made


def wipe_node(cluster, number, *, seed):
    """Empty a stopped node's disk, and let its next start join through the node `seed`."""
    node, token = cluster.node(number), cluster.cli(seed, "cluster", "token").stdout.strip()
    shutil.rmtree(node.data_dir)
    for option in {"--admin-password-file", "--token-file", "--token"}.intersection(node.argv):
        del node.argv[node.argv.index(option) : node.argv.index(option) + 2]
    node.argv += ["--token", token]
    node.set_seeds(cluster.node(seed).address)


def recover(cluster):
    node = cluster.node(1)
    done = cluster.cli(1, "admin", "recover", "--yes", "--from", str(node.data_dir))
    assert done.returncode == 0, done.stderr
    node.start()
    cluster.wait_ready([1])


def be_sole_voter(cluster, rafts, history):
    """Leave node 1 as the only voter: in a snapshot of the new cluster, or in the entry of a forced recovery."""
    if history == "recovered":
        wait_all_voting(cluster)
    for number in (2, 3):
        if history == "founder":
            assert cluster.cli(number, "leave", "--yes").returncode == 0
        cluster.node(number).stop()
    if history == "recovered":
        cluster.node(1).sigterm()
        recover(cluster)
    else:
        wait_until(lambda: len(rafts[cluster.node(1).name].voters) == 1, 60, "one voter")
        cluster.loop.call(rafts[cluster.node(1).name]._core.compact_now)
    for _ in range(12):
        send_write(cluster, 1).raise_for_status()


def interrupt_catch_up(simulate, rafts, history):
    """Return a cluster whose node 1 was wiped, and killed while its new log named it as the only voter."""
    cluster = simulate(nodes=3, seed=1)
    node = cluster.node(1)
    be_sole_voter(cluster, rafts, history)
    time.sleep(90)
    for number in (2, 3):
        wipe_node(cluster, number, seed=1)
        cluster.node(number).start()
    wait_all_voting(cluster, 180)
    node.kill9()
    leader(cluster, [2, 3])
    time.sleep(90)
    wipe_node(cluster, 1, seed=2)
    node.lag_s = 0.2
    del rafts[node.name]
    node.start()
    wait_until(lambda: node.name in rafts and rafts[node.name].voters == (node.name,), 120, "the old set", poll_s=0.05)
    node.kill9()
    assert offline_tools.inspect(node.data_dir / "raft").voters == (node.name,)
    return cluster


@pytest.mark.soak_after(1)
@pytest.mark.parametrize("is_isolated", [False, True], ids=["connected", "isolated"])
@pytest.mark.parametrize("history", ["founder", "recovered"])
def test_a_restart_during_the_catch_up_elects_no_second_leader(simulate, rafts, history, is_isolated):
    cluster = interrupt_catch_up(simulate, rafts, history)
    node, faults = cluster.node(1), Faults(cluster)
    if is_isolated:
        faults.isolate(1)
    node.start()
    time.sleep(30)
    assert rafts[node.name].metrics().elections == 0

    faults.heal_all()
    wait_all_voting(cluster, 180)
    send_write(cluster, 1).raise_for_status()
    assert read_data(cluster, 1, "/apps?consistent=true") == read_data(cluster, 2, "/apps?consistent=true")
    # Once it has caught up, the node can lead.
    former = rafts[leader(cluster).name]
    cluster.loop.run(lambda: former.transfer_leadership(node.name, timeout_s=10))
    assert leader(cluster) is node


def test_a_forced_recovery_makes_even_a_node_that_is_catching_up_the_leader(simulate, rafts):
    cluster = interrupt_catch_up(simulate, rafts, "recovered")
    for number in (2, 3):
        cluster.node(number).kill9()
    recover(cluster)
    cluster.node(1).kill9()
    cluster.node(1).start()
    cluster.wait_ready([1])
    send_write(cluster, 1).raise_for_status()
