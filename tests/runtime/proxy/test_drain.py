"""Tests connection draining before a replica stops, under simulated time."""

import math

import pytest
import trio
from msgspec.structs import replace

from consensus.commands import AddNode, RemoveTasks, ReportTasks, StartNode, TaskReport
from consensus.log.feature_levels import LEVEL
from consensus.model.node import NodeFacts
from consensus.model.task import Health, TaskState, TaskStatus
from runtime.peers.rpc import NodeRpc
from runtime.proxy.drain import RequestDrain
from tests.runtime.local_cluster import LocalCluster
from tests.runtime.peer_net import PeerNet
from tests.runtime.proxy.test_driver import make_web_spec


@pytest.mark.parametrize(
    ("fields", "busy_s", "away_after_s", "waited_s"),
    [
        ({}, 0, math.inf, 0),
        ({}, 4.5, math.inf, 4.5),
        ({}, 999, math.inf, 30),
        ({"stop_grace_period": "2m"}, 999, math.inf, 120),
        ({"replicas": 1}, 999, math.inf, 10),
        ({"drain_timeout": "0s"}, 999, math.inf, 0),
        ({"routes": []}, 999, math.inf, 0),
        ({}, 999, 0, 0),
        ({}, 4.5, 1, 30),
    ],
)
async def test_the_drain_ends_with_the_last_request_or_its_timeout(
    fields, busy_s, away_after_s, waited_s, autojump_clock
):
    """The requests come through n2, which stops to answer questions after `away_after_s`."""
    cluster = LocalCluster()
    for number, node_id in enumerate(("n1", "n2")):
        facts = NodeFacts(address="127.0.0.1", api_port=1, peer_port=number, feature_level=LEVEL)
        await cluster.do(AddNode(node_id=node_id, facts=facts))
        await cluster.do(StartNode(node_id=node_id, boot_id="b", facts=facts))
    tasks = await cluster.deploy(replace(make_web_spec(), **fields), "n1")
    status = TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY)
    await cluster.do(ReportTasks(node_id="n1", reports=[TaskReport(task, status) for task in tasks]))
    await cluster.do(RemoveTasks(tasks[:1]))
    start_s = trio.current_time()

    async with trio.open_nursery() as nursery:
        peers = PeerNet(nursery)

        def make_drain(node_id, busy_s):
            async def find_busy(task_ids):
                if trio.current_time() - start_s >= away_after_s:
                    peers.unreachable.add("n2")
                return task_ids if trio.current_time() - start_s < busy_s else []

            nodes = NodeRpc(node_id, peers.channel(node_id), lambda: 0)
            return RequestDrain(nodes, lambda: cluster.fsm.state, find_busy, lambda _: False)

        make_drain("n2", busy_s)
        if not away_after_s:
            peers.unreachable.add("n2")
        await make_drain("n1", 0).wait(tasks[0])
    assert trio.current_time() - start_s == pytest.approx(waited_s, abs=0.3)


@pytest.mark.parametrize(("chosen_s", "busy_s", "waited_s"), [(0, 999, 0), (3, 0, 3), (3, 5, 5), (999, 0, 10)])
async def test_a_forgotten_replica_runs_while_its_nodes_proxy_uses_it(
    chosen_s, busy_s, waited_s, autojump_clock, nursery
):
    cluster = LocalCluster()
    facts = NodeFacts(address="127.0.0.1", api_port=1, peer_port=1, feature_level=LEVEL)
    await cluster.do(AddNode(node_id="n1", facts=facts))
    await cluster.do(StartNode(node_id="n1", boot_id="b", facts=facts))
    start_s = trio.current_time()

    async def find_busy(task_ids):
        return task_ids if trio.current_time() - start_s < busy_s else []

    nodes = NodeRpc("n1", PeerNet(nursery).channel("n1"), lambda: 0)
    drain = RequestDrain(
        nodes, lambda: cluster.fsm.state, find_busy, lambda _: trio.current_time() - start_s < chosen_s
    )
    await drain.wait("web.1.0a")
    assert trio.current_time() - start_s == pytest.approx(waited_s, abs=0.3)
