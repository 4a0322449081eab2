"""Harmless events that resemble a dead leader or a broken link cause no election, move or alert."""

from __future__ import annotations

import time

import pytest

from consensus.raft import RaftConfig
from tests.support.leaders import followers, leader, status, wait_all_voting
from tests.support.simulated.faults import Faults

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
