"""Tests that harmless events that resemble a dead leader or a broken link cause no election, move or alert."""

import random
import time
from functools import partial

import pytest
import trio

from consensus import apply
from consensus.commands import MarkUnreachable, RaiseAlert
from consensus.raft import RaftConfig
from runtime.backups.capture.session import CaptureSession
from tests.sim.cluster.test_backup_policy import Owner
from tests.sim.cluster.test_partial_faults import read_alerts, send_write
from tests.support.leaders import followers, leader, status, wait_all_voting
from tests.support.simulated import network
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def read_leadership(cluster):
    seen = [status(cluster, node.number) for node in cluster.nodes]
    return [(each["leader"], each["term"], each["voters"]) for each in seen]


def reset_connections(cluster, node):
    links = [(node.address, other.address) for other in cluster.nodes if other is not node]
    cluster.loop.call(cluster.network.break_connections, links)


@pytest.mark.parametrize(
    ("nodes", "lag_s"),
    [(3, 0.025), *(pytest.param(nodes, lag_s, marks=pytest.mark.soak) for nodes in (3, 5) for lag_s in (0.001, 0.05))],
)
def test_resets_cause_no_election_but_a_killed_leader_is_replaced_before_the_timeout(simulate, nodes, lag_s):
    cluster = simulate(nodes=nodes, seed=1)
    wait_all_voting(cluster)
    for node in cluster.nodes:
        node.lag_s = lag_s
    first, others, before = leader(cluster), followers(cluster), read_leadership(cluster)
    # The shortest pause lets the next reset hit the redial's handshake.
    for pause_s in [2.5, 0.6, 2 * lag_s, 0.7] * 5:
        reset_connections(cluster, first)
        time.sleep(pause_s)
    assert read_leadership(cluster) == before

    Faults(cluster).kill_daemon(first.number)
    time.sleep(RaftConfig().election_timeout_min_s - RaftConfig().heartbeat_s)
    assert status(cluster, others[0].number)["leader"] in {node.name for node in others}


@pytest.mark.parametrize("fault", ["reset", pytest.param("broken link", marks=pytest.mark.soak)])
def test_a_backup_at_a_follower_continues_through_connection_faults(simulate, tmp_path, monkeypatch, fault):
    finish, uploads = CaptureSession.finish, []

    async def finish_slowly(*arguments):
        uploads.append(fault)
        if fault == "reset":
            cluster.network.break_connections([(first.address, node.address) for node in (home, other)])
        else:
            Faults(cluster).partition([first.number], [other.number])
        await trio.sleep(10 if fault == "reset" else 40)
        return await finish(*arguments)

    monkeypatch.setattr(CaptureSession, "finish", finish_slowly)
    cluster = simulate(seed=1)
    wait_all_voting(cluster)
    owner, first, (home, other) = Owner(cluster, tmp_path), leader(cluster), followers(cluster)
    owner.deploy("shop", uploads=home.number)
    owner.init("--schedule", "off")
    owner.run("backup", "run", "shop")
    assert len(uploads) == len(owner.read("backup", "ls")) == 1
    if fault == "broken link":
        wait_until(lambda: leader(cluster) is home, 10, "the leadership moves afterwards")


def cut_briefly(cluster, first, other):
    """Each cut is long enough for a relay to take over."""
    for _ in range(3):
        fault = Faults(cluster).partition([first.number], [other.number])
        time.sleep(8)
        fault.heal()
        time.sleep(3)


def reset_often(cluster, first, other):
    for _ in range(60):
        reset_connections(cluster, other)
        time.sleep(0.5)


def restart(cluster, first, other):
    other.sigterm()
    time.sleep(20)
    other.start()


def pause_all(cluster, first, other):
    faults = Faults(cluster)
    for node in cluster.nodes:
        faults.freeze(node.number)
    time.sleep(0.5)
    faults.heal_all()


def stall_disk(cluster, first, other):
    fault = Faults(cluster).slow_fsync(other.number, 15)
    assert send_write(cluster, first.number).status_code == 201
    time.sleep(14)
    fault.heal()


def lend_address(cluster, first, other):
    """While the node restarts, its address belongs to another cluster, which the search for members then meets."""
    other.sigterm()
    foreign = cluster.make_newcomer()
    cluster.move(foreign, other.address)
    foreign.start()
    time.sleep(20)
    assert foreign.sigterm() == 0
    other.start()


@pytest.mark.parametrize(
    "disturb",
    [
        cut_briefly,
        *(
            pytest.param(each, marks=pytest.mark.soak)
            for each in (reset_often, restart, pause_all, stall_disk, lend_address)
        ),
    ],
)
def test_a_transient_fault_changes_no_leader_or_voter_and_raises_no_alert(simulate, disturb):
    cluster = simulate(seed=1)
    wait_all_voting(cluster)
    # The founder is the seed of the others, so they search for it when it is away.
    other, first = cluster.node(1), cluster.node(2)
    assert cluster.cli(1, "cluster", "transfer-leader", first.name).returncode == 0
    assert leader(cluster) is first
    before, raised = read_leadership(cluster), []
    for kind in (RaiseAlert, MarkUnreachable):
        cluster.replace_apply(kind, partial(record, raised, apply.get_handler(kind)))
    disturb(cluster, first, other)
    wait_all_voting(cluster)
    assert send_write(cluster, other.number).status_code == 201
    assert (read_leadership(cluster), raised) == (before, [])


def record(commands, apply_command, draft, command):
    commands.append(command)
    return apply_command(draft, command)


@pytest.mark.parametrize(
    "lost", ["incoming", *(pytest.param(each, marks=pytest.mark.soak) for each in ("outgoing", "half"))]
)
def test_blocked_udp_raises_an_alert_but_lossy_udp_does_not(simulate, monkeypatch, lost):
    cluster = simulate(seed=1)
    wait_all_voting(cluster)
    node, before, send, rng = cluster.node(3), read_leadership(cluster), network._Datagrams.send, random.Random(1)

    async def send_or_drop(transport, datagram, target):
        is_affected = node.address == (transport.address if lost == "outgoing" else target)[0]
        if not is_affected or (lost == "half" and rng.random() < 0.5):
            await send(transport, datagram, target)

    with monkeypatch.context() as patch:
        patch.setattr(network._Datagrams, "send", send_or_drop)
        time.sleep(25)
        assert not read_alerts(cluster, 1)
        time.sleep(20)
        assert list(read_alerts(cluster, 1)) == ([] if lost == "half" else [f"udp-blocked.{node.name}"])
    wait_until(lambda: not read_alerts(cluster, 1), 15, "the alert ends", poll_s=2)
    assert read_leadership(cluster) == before
