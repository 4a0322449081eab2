"""Tests interactive exec and port forwarding to containers on another node."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager

import pytest
import trio

from runtime.container_access import ContainerGone, EngineTrouble, ExecStream, NodeUnreachable
from runtime.container_gateway.exec import EXEC, PORT, ExecRequest, PortRequest
from tests.runtime.peer_net import PeerNet


class Command:
    """Echoes its input, records its terminal's size, and exits with code 7 at the end of its input."""

    def __init__(self) -> None:
        self.sizes: list[tuple[int, int]] = []
        self.broken = False
        self.left = trio.Event()
        self._send, self._receive = trio.open_memory_channel[bytes](10)

    async def send(self, data: bytes) -> None:
        await self._send.send(data)

    async def send_eof(self) -> None:
        self._send.close()

    async def receive(self) -> tuple[str, bytes]:
        try:
            data = await self._receive.receive()
        except trio.EndOfChannel:
            return "stdout", b""
        if data == b"break":
            raise EngineTrouble("the engine went away")
        return "stderr" if data == b"!" else "stdout", data

    async def resize(self, *, columns: int, rows: int) -> None:
        self.sizes.append((columns, rows))

    async def exit_code(self) -> int | None:
        return 7


class Local:
    def __init__(self) -> None:
        self.command = Command()
        self.asked: ExecRequest | PortRequest | None = None

    @asynccontextmanager
    async def exec_stream(self, request: ExecRequest) -> AsyncIterator[ExecStream]:
        self.asked = request
        if request.task_id == "gone":
            raise ContainerGone("it is gone")
        try:
            yield self.command  # type: ignore[misc]
        finally:
            self.command.left.set()

    @asynccontextmanager
    async def port_stream(self, request: PortRequest) -> AsyncIterator[ExecStream]:
        self.asked = request
        yield self.command  # type: ignore[misc]


@asynccontextmanager
async def cluster() -> AsyncIterator[tuple[PeerNet, Local]]:
    async with trio.open_nursery() as nursery:
        net, local = PeerNet(nursery), Local()
        nodes = net.channel("n1").nodes
        nodes.serve_streaming(EXEC, local.exec_stream)
        nodes.serve_streaming(PORT, local.port_stream)
        yield net, local
        nursery.cancel_scope.cancel()


def make_exec_request(
    task_id: str = "t1", command: Sequence[str] = ("sh",), env: Mapping[str, str] | None = None
) -> ExecRequest:
    return ExecRequest(task_id=task_id, command=list(command), tty=True, env=dict(env or {}))


async def test_input_output_terminal_size_and_exit_code_are_transferred() -> None:
    async with cluster() as (net, local):
        peers = net.channel("n2").nodes
        async with peers.call_streaming("n1", EXEC, make_exec_request(env={"A": "b"})) as remote:
            await remote.resize(columns=80, rows=24)
            await remote.send(b"hello \xff")
            assert await remote.receive() == ("stdout", b"hello \xff")
            await remote.send(b"!")
            assert await remote.receive() == ("stderr", b"!")
            assert await remote.exit_code() is None
            await remote.send_eof()
            assert await remote.receive() == ("stdout", b"")
            assert await remote.exit_code() == 7
        assert local.command.sizes == [(80, 24)]
        assert local.asked == make_exec_request(env={"A": "b"})
        with trio.fail_after(2):
            await local.command.left.wait()


async def test_a_connection_to_a_port_is_forwarded() -> None:
    async with cluster() as (net, local):
        wanted = PortRequest(task_id="t1", port=5432)
        async with net.channel("n2").nodes.call_streaming("n1", PORT, wanted) as remote:
            await remote.send(b"SELECT 1")
            assert await remote.receive() == ("stdout", b"SELECT 1")
        assert local.asked == wanted


async def test_the_command_ends_when_its_client_disconnects() -> None:
    async with cluster() as (net, local):
        async with net.channel("n2").nodes.call_streaming("n1", EXEC, make_exec_request()):
            pass
        with trio.fail_after(2):
            await local.command.left.wait()


async def test_errors_are_sent_to_the_client() -> None:
    async with cluster() as (net, _):
        peers = net.channel("n2").nodes
        with pytest.raises(ContainerGone):
            async with peers.call_streaming("n1", EXEC, make_exec_request("gone")):
                pass
        with pytest.raises(NodeUnreachable):
            async with peers.call_streaming("n3", EXEC, make_exec_request()):
                pass
        async with peers.call_streaming("n1", EXEC, make_exec_request()) as remote:
            await remote.send(b"break")
            with pytest.raises(EngineTrouble, match="went away"):
                await remote.receive()


async def test_a_command_does_not_start_after_its_client_has_left(autojump_clock: trio.testing.MockClock) -> None:
    """The start can wait for a freeze. A client that gives up meanwhile may send the command to another server."""
    started = []

    @asynccontextmanager
    async def start_late(request: ExecRequest) -> AsyncIterator[ExecStream]:
        await trio.sleep(10.1)
        started.append(request)
        yield Command()  # type: ignore[misc]

    async with trio.open_nursery() as nursery:
        net = PeerNet(nursery)
        net.channel("n1").nodes.serve_streaming(EXEC, start_late)
        with trio.move_on_after(10):
            async with net.channel("n2").nodes.call_streaming("n1", EXEC, make_exec_request()):
                pytest.fail("the command started early")
        await trio.sleep(60)
        nursery.cancel_scope.cancel()
    assert started == []
