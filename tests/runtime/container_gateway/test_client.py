"""Tests requests for a container's logs, statistics and health, from its own node and from another."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.task import Health, Task
from runtime.container_access import ContainerGone, EngineTrouble, GatewayError, LogLine, NodeUnreachable
from runtime.container_gateway.client import ContainerGateway
from runtime.container_gateway.local_handlers import CPU_TIMES, NODE_HISTORY, LocalContainerHandlers
from runtime.node.resource_sample import NodeResourceSample
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.local_cluster import LocalCluster
from tests.runtime.peer_net import PeerNet

SAMPLES = [NodeResourceSample(timestamp_s=1.0, cpu_percent=3.5), NodeResourceSample(timestamp_s=2.0, cpu_percent=4.5)]


class Pair:
    """Node n1 runs the task; n2 asks for it."""

    def __init__(self, net: PeerNet, engine: FakeEngine, cluster: LocalCluster, task_id: str) -> None:
        self.net, self.engine, self.cluster, self.task_id = net, engine, cluster, task_id
        self.gateways: dict[str, ContainerGateway] = {}

    @property
    def task(self) -> Task:
        return self.cluster.task(self.task_id)

    async def lines(self, node_id: str, **options: object) -> list[bytes]:
        async with self.gateways[node_id].logs(self.task, **options) as lines:  # type: ignore[arg-type]
            return [line.text async for found in lines for line in found]


@asynccontextmanager
async def open_node_pair() -> AsyncIterator[Pair]:
    async with trio.open_nursery() as nursery:
        net, engine, cluster = PeerNet(nursery), FakeEngine(), LocalCluster()
        engine.start_s = 0.0
        await cluster.add_node()
        agent = cluster.agent(engine)
        await nursery.start(lambda task_status: agent.run(task_status=task_status))
        (task_id,) = await cluster.deploy(AppSpec(name="web", image="i"))
        with trio.fail_after(5):
            while not cluster.task(task_id).serving:
                await cluster.fsm.watch.wait_past_index(cluster.fsm.watch.index)
        it = Pair(net, engine, cluster, task_id)
        for node_id in ("n1", "n2"):
            channel = net.channel(node_id)
            # Node n2 has no containers, so all its answers come from n1.
            local = LocalContainerHandlers(agent, engine if node_id == "n1" else FakeEngine(), lambda: SAMPLES)
            it.gateways[node_id] = ContainerGateway(channel.nodes, local)
        yield it
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("node_id", ["n1", "n2"])
async def test_any_node_serves_requests_for_the_container(node_id: str) -> None:
    async with open_node_pair() as it:
        it.engine.log_lines = [LogLine("stdout", 1.5, b"one"), LogLine("stderr", 2.5, b"two \xff")]
        gateway = it.gateways[node_id]
        assert (await gateway.stats(it.task)).cpu_percent == 12.5
        assert set(await it.net.channel(node_id).nodes.call("n1", CPU_TIMES, [it.task_id, "other"])) == {it.task_id}
        report = await gateway.health(it.task)
        assert report.health is Health.NONE
        assert len(report.history) == 1
        assert await it.net.channel(node_id).nodes.call("n1", NODE_HISTORY, None) == SAMPLES
        async with gateway.logs(it.task) as lines:
            assert [line async for found in lines for line in found] == it.engine.log_lines
        assert await it.lines(node_id, tail=1) == [b"two \xff"]


@pytest.mark.parametrize("node_id", ["n1", "n2"])
async def test_log_following_stops_on_the_node_when_the_reader_disconnects(node_id: str) -> None:
    async with open_node_pair() as it:
        with trio.fail_after(5):
            async with it.gateways[node_id].logs(it.task, follow=True) as lines:
                for text in (b"now", b"later"):
                    it.engine.write(LogLine("stdout", 1.0, text))
                    assert [line.text for line in await anext(lines)] == [text]
                assert it.engine.logs_open == 1
            while it.engine.logs_open or it.net.streams_open:  # noqa: ASYNC110
                await trio.sleep(0.01)


async def test_a_slow_reader_gets_a_long_log_completely() -> None:
    async with open_node_pair() as it:
        it.engine.log_lines = [LogLine("stdout", n, b"x" * 500) for n in range(3000)]
        async with it.gateways["n2"].logs(it.task) as lines:
            await trio.sleep(0.1)
            assert [line.timestamp_s async for found in lines for line in found] == list(range(3000))


async def test_errors_are_the_same_on_both_nodes() -> None:
    async with open_node_pair() as it:
        gone = replace(it.task, id="web.9.nosuch")
        for gateway in it.gateways.values():
            for ask in (gateway.stats, gateway.health):
                with pytest.raises(ContainerGone):
                    await ask(gone)
            with pytest.raises(ContainerGone):
                async with gateway.logs(gone):
                    pass
            with pytest.raises(ContainerGone):
                await gateway.stats(replace(it.task, node_id=None))
        it.engine.down = True
        for gateway in it.gateways.values():
            with pytest.raises(EngineTrouble, match="connection refused"):
                await gateway.stats(it.task)


async def test_a_node_that_does_not_respond_is_reported() -> None:
    async with open_node_pair() as it:
        it.net.unreachable.add("n1")
        gateway = it.gateways["n2"]
        with pytest.raises(NodeUnreachable, match="node n1 does not respond"):
            await gateway.stats(it.task)
        with pytest.raises(NodeUnreachable, match="node n1 does not respond"):
            async with gateway.logs(it.task):
                pass


async def test_invalid_requests_and_responses_of_a_peer_are_rejected() -> None:
    async with open_node_pair() as it:
        async with it.net.channel("n2").open_stream("n1", "container.logs", {"tail": "x"}) as stream:
            assert b"invalid request" in await stream.receive()
        it.net.channel("n1")._calls["container.stats"] = _invalid_answer
        with pytest.raises(GatewayError, match="invalid response from node n1"):
            await it.gateways["n2"].stats(it.task)


async def _invalid_answer(peer: str, body: object) -> object:
    return ["no answer"]


@pytest.mark.parametrize("node_id", ["n1", "n2"])
async def test_a_command_runs_at_the_containers_node(node_id: str) -> None:
    async with open_node_pair() as it:
        gateway = it.gateways[node_id]
        async with gateway.exec(it.task, ["cat"], tty=False) as command:
            await command.send(b"hello")
            assert await command.receive() == ("stdout", b"hello")
            it.engine.down = True
            await command.send(b"more")
            with pytest.raises(EngineTrouble, match="connection refused"):
                await command.receive()
        with pytest.raises(ContainerGone):
            async with gateway.exec(replace(it.task, id="web.9.nosuch"), ["cat"], tty=False):
                pass
        with pytest.raises(ContainerGone, match="not placed"):
            async with gateway.exec(replace(it.task, node_id=None), ["cat"], tty=False):
                pass
