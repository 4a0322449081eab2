"""Tests what a daemon announces about its node, and when."""

import random
from types import SimpleNamespace

import trio

from consensus.model.node import NodeStatus
from hivemind.lifecycle.node_announcer import NodeAnnouncer
from tests.runtime.local_cluster import FACTS, NODE, LocalCluster


async def test_a_node_is_ready_once_its_api_serves(autojump_clock: trio.testing.MockClock) -> None:
    cluster, serving = LocalCluster(), trio.Event()
    await cluster.add_node()
    before = cluster.fsm.state.nodes[NODE]
    presence = NodeAnnouncer(
        NODE, "b2", FACTS, proposer=cluster, raft=SimpleNamespace(leader_id=NODE), rng=random.Random(1)
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(presence.announce_start, None, lambda: None, serving, trio.lowlevel.checkpoint)
        await trio.testing.wait_all_tasks_blocked()
        assert cluster.fsm.state.nodes[NODE] == before
        serving.set()
    started = cluster.fsm.state.nodes[NODE]
    assert (started.status, started.boot_id) == (NodeStatus.READY, "b2")
