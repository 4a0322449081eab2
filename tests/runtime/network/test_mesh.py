"""Tests the routing mesh of two nodes with real loopback sockets and one shared State."""

import random
import socket
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from msgspec.structs import replace

from consensus.commands import (
    AddNode,
    CreateService,
    DeleteApp,
    DeleteService,
    ReportTasks,
    StartNode,
    TaskReport,
    UpdateService,
)
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import AppSpec, Port
from consensus.model.node import NodeFacts
from consensus.model.published_port import PublishedPort
from consensus.model.service import GivenEndpoint, ServicePort, Strategy
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.replica.state_machine import StateMachine
from runtime.network.dial import Dialer
from runtime.network.mesh import Mesh, MeshConfig
from runtime.network.routes import Backend, compute_service_routes
from tests.runtime.local_cluster import LocalCluster
from tests.runtime.peer_net import PeerNet
from tests.support.addresses import free_port

Serve = Callable[[trio.SocketStream], object]


class Net:
    """Nodes n1 and n2, each with a mesh and its own address."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.nursery = nursery
        self.cluster = LocalCluster()
        self.peers = PeerNet(nursery)
        block = f"127.{random.randint(1, 254)}.{random.randint(0, 254)}"
        self.addresses = {"n1": f"{block}.1", "n2": f"{block}.2"}
        self.container_address = f"{block}.100"
        self.meshes: dict[str, Mesh] = {}
        self.accepted: list[str] = []

    @property
    def fsm(self) -> StateMachine:
        return self.cluster.fsm

    def backends(self, service: str, host_port: int) -> list[str]:
        state = self.fsm.state
        route = compute_service_routes(state, state.services[service])[PublishedPort(host_port, "tcp")]
        return [backend.task_id for backend in route.backends]

    async def start(self) -> None:
        for number, (node_id, address) in enumerate(self.addresses.items()):
            facts = NodeFacts(address=address, api_port=1, peer_port=number, feature_level=LEVEL)
            await self.cluster.do(AddNode(node_id=node_id, facts=facts))
            await self.cluster.do(StartNode(node_id=node_id, boot_id="b", facts=facts))
            channel = self.peers.channel(node_id)
            mesh = self.meshes[node_id] = Mesh(
                node_id=node_id,
                fsm=self.fsm,
                peers=channel,
                rng=random.Random(),
                config=MeshConfig(bind_address=address, rebind_first_s=0.05),
            )
            mesh.serve(channel)
            await self.nursery.start(lambda task_status, mesh=mesh: mesh.run(task_status=task_status))

    async def container(self, name: str) -> int:
        """Starts a server and returns its port. It sends `name`, echoes until the client's EOF, then sends "bye"."""

        async def serve(stream: trio.SocketStream) -> None:
            self.accepted.append(name)
            async with stream:
                await stream.send_all(name.encode() + b"\n")
                async for data in stream:
                    await stream.send_all(data)
                await stream.send_all(b"bye")

        listeners = await self.nursery.start(partial(trio.serve_tcp, serve, 0, host=self.container_address))
        return int(listeners[0].socket.getsockname()[1])

    async def deploy(
        self, name: str, host_port: int, ports: dict[str, int], protocol: str = "tcp", address: str | None = None
    ) -> list[str]:
        """Deploys an app with one replica per item of `ports`, which maps node ids to the ports of their containers."""
        task_ids = []
        for number, (node_id, port) in enumerate(ports.items()):
            if number == 0:
                spec = AppSpec(
                    name=name,
                    image="i",
                    replicas=len(ports),
                    ports=[Port(container_port=80, host_port=host_port, protocol=protocol, host_address=address)],
                )
                task_ids = await self.cluster.deploy(spec, "n1")
            await self._move(task_ids[number], node_id)
            await self.running(task_ids[number], port)
        return task_ids

    async def _move(self, task_id: str, node_id: str) -> None:
        # `LocalCluster.deploy` places all replicas on one node.
        state = self.fsm.state
        task = replace(state.tasks[task_id], node_id=node_id)
        self.fsm.state = replace(state, tasks=state.tasks.set(task_id, task))

    async def running(self, task_id: str, port: int, health: Health = Health.HEALTHY) -> None:
        status = TaskStatus(
            state=TaskState.RUNNING, health=health, ip_address=self.container_address, port_map={80: port}
        )
        node_id = self.fsm.state.tasks[task_id].node_id
        assert node_id is not None
        await self.cluster.do(ReportTasks(node_id=node_id, reports=[TaskReport(task_id, status)]))

    async def opened(self, node_id: str, port: int, protocol: str = "tcp", address: str = "") -> None:
        with trio.fail_after(5):
            while PublishedPort(port, protocol, address) not in self.meshes[node_id].open_ports:  # noqa: ASYNC110
                await trio.sleep(0.01)

    async def closed(self, node_id: str, port: int) -> None:
        with trio.fail_after(5):
            while PublishedPort(port, "tcp") in self.meshes[node_id].open_ports:  # noqa: ASYNC110
                await trio.sleep(0.01)

    async def connect(self, node_id: str, port: int) -> trio.SocketStream:
        return await trio.open_tcp_stream(self.addresses[node_id], port)

    async def name_at(self, node_id: str, port: int) -> bytes:
        async with await self.connect(node_id, port) as stream:
            return await _read_line(stream)


async def _read_line(stream: trio.SocketStream) -> bytes:
    line = b""
    with trio.fail_after(10):
        while not line.endswith(b"\n"):
            data = await stream.receive_some(100)
            if not data:
                return line
            line += data
    return line.strip()


@asynccontextmanager
async def two_nodes() -> AsyncIterator[Net]:
    async with trio.open_nursery() as nursery:
        net = Net(nursery)
        await net.start()
        yield net
        nursery.cancel_scope.cancel()


async def test_every_node_balances_over_all_replicas() -> None:
    async with two_nodes() as net:
        port = free_port(net.addresses["n1"])
        ports = {"n1": await net.container("a"), "n2": await net.container("b")}
        await net.deploy("web", port, ports)
        for node_id in net.addresses:
            await net.opened(node_id, port)
            assert {await net.name_at(node_id, port) for _ in range(4)} == {b"a", b"b"}


async def test_bytes_and_half_closes_are_forwarded_to_another_node() -> None:
    async with two_nodes() as net:
        port = free_port(net.addresses["n1"])
        await net.deploy("web", port, {"n2": await net.container("b")})
        await net.opened("n1", port)
        sent = random.randbytes(3_000_000)
        got = bytearray()
        async with await net.connect("n1", port) as stream:
            assert await _read_line(stream) == b"b"

            async def write() -> None:
                await stream.send_all(sent)
                await stream.send_eof()

            with trio.fail_after(20):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(write)
                    async for data in stream:
                        got += data
        assert bytes(got) == sent + b"bye"
        with trio.fail_after(5):
            while net.peers.streams_open:  # noqa: ASYNC110
                await trio.sleep(0.01)


async def test_unreachable_replicas_and_nodes_are_skipped() -> None:
    async with two_nodes() as net:
        port = free_port(net.addresses["n1"])
        await net.deploy("web", port, {"n1": free_port(net.container_address), "n2": await net.container("b")})
        await net.opened("n1", port)
        assert [await net.name_at("n1", port) for _ in range(4)] == [b"b"] * 4
        assert {await net.name_at("n2", port)} == {b"b"}
        net.peers.unreachable.add("n2")
        async with await net.connect("n1", port) as stream:
            assert await _read_line(stream) == b""


async def test_a_connection_may_queue_for_a_dial_slot(autojump_clock: Any) -> None:
    class Busy:
        """Peers that open a stream only after a minute."""

        @asynccontextmanager
        async def open_stream(self, node_id: str, service: str, request: Any) -> AsyncIterator[Any]:
            await trio.sleep(60)
            yield SimpleNamespace(receive=answer, send=None, send_eof=None, aclose=None)

    async def answer() -> bytes:
        return b"\x01hello"

    dialer = Dialer("n1", cast("Any", Busy()))
    async with dialer.dial_tcp(Backend("web.1", "n2", "10.0.0.1", 80, 80)) as stream:
        assert await stream.receive() == b"hello"


async def test_a_deleted_apps_port_closes_and_its_open_connections_continue() -> None:
    async with two_nodes() as net:
        port = free_port(net.addresses["n1"])
        await net.deploy("web", port, {"n2": await net.container("b")})
        await net.opened("n1", port)
        async with await net.connect("n1", port) as stream:
            assert await _read_line(stream) == b"b"
            await net.cluster.do(DeleteApp(name="web"))
            await net.closed("n1", port)
            await stream.send_all(b"still\n")
            assert await _read_line(stream) == b"still"
        try:
            await net.connect("n1", port)
        except OSError:
            return
        raise AssertionError("the port is still open")


async def test_a_port_in_use_is_reported_and_opened_once_free() -> None:
    async with two_nodes() as net:
        with socket.socket() as taken:
            taken.bind((net.addresses["n1"], 0))
            taken.listen()
            port = taken.getsockname()[1]
            await net.deploy("web", port, {"n1": await net.container("a")})
            await net.opened("n2", port)
            with trio.fail_after(5):
                while PublishedPort(port, "tcp") not in net.meshes["n1"].problems:  # noqa: ASYNC110
                    await trio.sleep(0.01)
            assert await net.name_at("n2", port) == b"a"
        await net.opened("n1", port)
        assert not net.meshes["n1"].problems
        assert not net.meshes["n1"].taken
        assert await net.name_at("n1", port) == b"a"


async def test_peers_can_only_reach_declared_ports_of_this_nodes_tasks() -> None:
    async with two_nodes() as net:
        (task_id,) = await net.deploy("web", 8080, {"n1": await net.container("a")})
        channel = net.peers.channel("n2")
        for request in (
            {"task_id": task_id, "container_port": 22},
            {"task_id": "web.9.nosuch", "container_port": 80},
            {"task_id": task_id},
            {"task_id": [], "container_port": 80},
            "malformed",
        ):
            async with channel.open_stream("n1", "mesh", request) as stream:
                assert (await stream.receive()).startswith(b"\x00")
        async with channel.open_stream("n2", "mesh", {"task_id": task_id, "container_port": 80}) as stream:
            assert (await stream.receive()).startswith(b"\x00")
        assert net.accepted == []


async def test_only_healthy_replicas_are_served() -> None:
    async with two_nodes() as net:
        task_ids = await net.deploy("web", 8080, {"n1": 1, "n2": 2})
        assert len(net.backends("web", 8080)) == 2
        await net.running(task_ids[0], 1, Health.UNHEALTHY)
        assert net.backends("web", 8080) == [task_ids[1]]


async def test_datagrams_reach_a_replica_from_every_node_and_return() -> None:
    async with two_nodes() as net:
        port = free_port(net.addresses["n1"])
        with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as server:
            await server.bind((net.container_address, 0))

            async def echo() -> None:
                while True:
                    data, client = await server.recvfrom(70000)
                    await server.sendto(data.upper(), client)

            net.nursery.start_soon(echo)
            await net.deploy("dns", port, {"n1": server.getsockname()[1]}, "udp")
            for node_id in net.addresses:
                await net.opened(node_id, port, "udp")
                with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as client, trio.fail_after(5):
                    await client.connect((net.addresses[node_id], port))
                    for word in (b"one", b"", b"x" * 60_000, b"two"):
                        await client.send(word)
                        assert await client.recv(70000) == word.upper()
            net.nursery.cancel_scope.cancel()


async def test_udp_replies_come_from_the_address_that_the_client_used() -> None:
    """The route to the client has another source, as for a container that asks its own node."""
    async with trio.open_nursery() as nursery:
        net = Net(nursery)
        net.addresses = {"n1": "0.0.0.0"}
        await net.start()
        port = free_port("0.0.0.0")
        with (
            trio.socket.socket(type=trio.socket.SOCK_DGRAM) as server,
            trio.socket.socket(type=trio.socket.SOCK_DGRAM) as client,
            trio.fail_after(30),
        ):
            await server.bind((net.container_address, 0))
            await net.deploy("dns", port, {"n1": server.getsockname()[1]}, "udp")
            await net.opened("n1", port, "udp")
            for address in ("127.0.56.1", "127.0.56.2"):
                await client.sendto(b"who", (address, port))
                await server.sendto(*await server.recvfrom(100))
                assert await client.recvfrom(100) == (b"who", (address, port))
        nursery.cancel_scope.cancel()


async def test_a_dual_stack_bind_address_opens_ports_on_both_families() -> None:
    """``::`` means all IPv4 and IPv6 addresses."""
    async with trio.open_nursery() as nursery:
        net = Net(nursery)
        net.addresses = {"n1": "::"}
        await net.start()
        port, names = free_port("0.0.0.0"), {}
        await net.deploy("web", port, {"n1": await net.container("web")})
        with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as server:
            await server.bind((net.container_address, 0))
            await net.deploy("dns", port, {"n1": server.getsockname()[1]}, "udp")
            for protocol in ("tcp", "udp"):
                await net.opened("n1", port, protocol)
                await net.opened("n1", port, protocol, "::")
            for host, family in {"127.0.0.1": trio.socket.AF_INET, "::1": trio.socket.AF_INET6}.items():
                net.addresses["n1"] = host
                names[host] = await net.name_at("n1", port)
                with trio.socket.socket(family, trio.socket.SOCK_DGRAM) as client, trio.fail_after(5):
                    await client.sendto(b"asked", (host, port))
                    data, back = await server.recvfrom(100)
                    await server.sendto(data.upper(), back)
                    assert await client.recv(100) == b"ASKED"
        assert names == {"127.0.0.1": b"web", "::1": b"web"}
        nursery.cancel_scope.cancel()


async def test_apps_publish_a_port_at_different_addresses() -> None:
    """Also at one that this machine does not have, which another node may have."""
    async with trio.open_nursery() as nursery:
        net = Net(nursery)
        net.addresses = {"n1": "0.0.0.0"}
        await net.start()
        port = free_port("0.0.0.0")
        addresses = {"first": "127.0.0.1", "second": "127.0.0.2", "third": "::1", "fourth": "192.0.2.1"}
        for name, address in addresses.items():
            await net.deploy(name, port, {"n1": await net.container(name)}, address=address)
            await net.opened("n1", port, address=address)
        for name in ("first", "second", "third"):
            net.addresses["n1"] = addresses[name]
            assert await net.name_at("n1", port) == name.encode()
        with pytest.raises(OSError, match="all attempts"):
            await trio.open_tcp_stream("127.0.0.3", port)
        nursery.cancel_scope.cancel()


async def test_a_daemon_bound_to_one_address_publishes_no_port_at_another() -> None:
    async with two_nodes() as net:
        port, address = free_port(net.addresses["n2"]), net.addresses["n2"]
        await net.deploy("web", port, {"n1": await net.container("a")}, address=address)
        await net.opened("n2", port, address=address)
        assert await net.name_at("n2", port) == b"a"
        assert not net.meshes["n1"].open_ports | net.meshes["n1"].problems.keys()


async def test_the_proxy_protocol_sends_the_clients_address() -> None:
    async with two_nodes() as net:
        port = free_port(net.addresses["n1"])
        await net.deploy("web", port, {"n2": await net.container("b")})
        await net.cluster.do(UpdateService(name="web", proxy_protocol="v2"))
        await net.opened("n1", port)
        async with await net.connect("n1", port) as stream:
            assert await _read_line(stream) == b"b"
            client, server = stream.socket.getsockname(), stream.socket.getpeername()
            await stream.send_all(b"hello")
            await stream.send_eof()
            got = b"".join([data async for data in stream])
        header = bytes.fromhex("0d0a0d0a000d0a515549540a2111000c")
        addresses = socket.inet_aton(client[0]) + socket.inet_aton(server[0])
        assert got == header + addresses + struct.pack("!HH", client[1], server[1]) + b"hello" + b"bye"


async def test_a_service_without_an_app_balances_over_its_external_endpoints() -> None:
    async with two_nodes() as net:
        host_port = free_port(net.addresses["n1"])
        endpoints = [
            GivenEndpoint(net.container_address, await net.container(name), weight)
            for name, weight in (("x", 3), ("y", 1))
        ]
        await net.cluster.do(
            CreateService(
                name="own",
                ports=[ServicePort(80, host_port=host_port)],
                endpoints=endpoints,
                load_balancing_strategy=Strategy.WEIGHTED_ROUND_ROBIN,
            )
        )
        for node_id in net.addresses:
            await net.opened(node_id, host_port)
            names = [await net.name_at(node_id, host_port) for _ in range(8)]
            assert (names.count(b"x"), names.count(b"y")) == (6, 2)
        await net.cluster.do(DeleteService("own"))
        await net.closed("n1", host_port)
