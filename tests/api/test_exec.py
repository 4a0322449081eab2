"""Tests exec over a WebSocket, with the channels of Kubernetes (v4.channel.k8s.io) and JSON control messages."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import trio
import trio.testing
from quart.testing.connections import WebsocketResponseError

from api.containers import exec_socket
from api.containers.exec_socket import parse_command
from api.http.errors import InvalidRequest
from api.http.shutdown_signal import ShutdownSignal
from consensus.log.feature_levels import LEVEL
from tests.api.websocket_end import WebsocketDisconnectError


@contextmanager
def record_close_code(codes: list[int]) -> Iterator[None]:
    try:
        yield
    except WebsocketDisconnectError as closed:
        codes.append(closed.args[0])


async def connect(world: Any, path: str, name: str = "olga") -> Any:
    token = (await world.login(name))["Authorization"].removeprefix("Bearer ")
    return world.app.test_client().websocket(f"/api{path}{'&' if '?' in path else '?'}token={token}")


@pytest.mark.parametrize("level", [2, LEVEL])
async def test_exec_relays_stdin_stdout_stderr_resize_and_the_exit_code(world: Any) -> None:
    (task_id,) = await world.deploy("web", replicas=1)
    async with await connect(world, f"/containers/{task_id}/exec?command=cat+-u&tty=true&columns=80&rows=24") as socket:
        await socket.send(b"\x00hello")
        assert await socket.receive() == b"\x01hello"
        assert await socket.receive() == b"\x02!"
        await socket.send(json.dumps({"type": "resize", "columns": 100, "rows": 50}))
        await socket.send(json.dumps({"type": "stdin", "data": "ü"}))
        assert await socket.receive() == b"\x01" + "ü".encode()
        assert await socket.receive() == b"\x02!"
        await socket.send(json.dumps({"type": "eof"}))
        assert json.loads(await socket.receive()) == {"type": "exit", "exit_code": 3}
        with pytest.raises(WebsocketDisconnectError):
            await socket.receive()
    command = world.containers.command
    assert (command.command, command.tty, command.sizes) == (["cat", "-u"], True, [(80, 24), (100, 50)])
    await world.app.journal.flush()
    records = [r for r in world.fsm.state.audit.values() if "exec" in r.action]
    assert [(r.user_id, r.target, r.message) for r in records] == [("olga", f"/containers/{task_id}/exec", "cat -u")]


async def test_a_websocket_is_forwarded_to_a_container_port(world: Any) -> None:
    (task_id,) = await world.deploy("web", replicas=1)
    async with await connect(world, "/containers/web/port-forward?port=5432") as socket:
        await socket.send(b"\x00hello")
        assert await socket.receive() == b"\x01hello"
    assert world.containers.command.command == ["5432"]
    await world.app.journal.flush()
    records = [r for r in world.fsm.state.audit.values() if "port-forward" in r.action]
    assert [(r.user_id, r.target, r.message) for r in records] == [
        ("olga", f"/containers/{task_id}/port-forward", "port 5432")
    ]
    for name, query, status in (("vera", "?port=1", 403), ("olga", "", 400), ("olga", "?port=70000", 400)):
        async with await connect(world, f"/containers/web/port-forward{query}", name) as socket:
            with pytest.raises(WebsocketResponseError) as refused:
                await socket.receive()
        assert refused.value.response.status_code == status


@pytest.mark.parametrize("message", [b"\x05x", "{", '{"type": "frob"}', '{"type": "resize", "columns": 0, "rows": 1}'])
async def test_a_malformed_message_closes_the_socket_with_1003(world: Any, message: Any) -> None:
    (task_id,) = await world.deploy("web", replicas=1)
    async with await connect(world, f"/containers/{task_id}/exec") as socket:
        await socket.send(message)
        with pytest.raises(WebsocketDisconnectError) as closed:
            await socket.receive()
        assert closed.value.args[0] == 1003


async def test_losing_the_node_closes_the_socket_with_1011(world: Any, unreachable: Any) -> None:
    (task_id,) = await world.deploy("web", replicas=1)
    async with await connect(world, f"/containers/{task_id}/exec") as socket:
        await socket.send(b"\x00x")
        await socket.receive()
        world.containers.command.fault = unreachable("node-1 is away")
        await socket.send(b"\x00x")
        codes: list[int] = []
        while not codes:
            with record_close_code(codes):
                await socket.receive()
        assert codes == [1011]


@pytest.mark.parametrize(
    ("name", "query", "fault", "status"),
    [
        ("vera", "", None, 403),
        ("olga", "?command=%27", None, 400),
        ("olga", "?columns=0", None, 400),
        ("olga", "", "gone", 404),
        ("olga", "", "unreachable", 503),
    ],
)
async def test_an_exec_that_cannot_start_gets_an_http_error(
    world: Any, gone: Any, unreachable: Any, name: str, query: str, fault: str | None, status: int
) -> None:
    (task_id,) = await world.deploy("web", replicas=1)
    world.containers.fault = {None: None, "gone": gone("x"), "unreachable": unreachable("x")}[fault]
    async with await connect(world, f"/containers/{task_id}/exec{query}", name) as socket:
        with pytest.raises(WebsocketResponseError) as refused:
            await socket.receive()
    assert refused.value.response.status_code == status


class SilentClient:
    """A WebSocket whose client sends nothing, not even its Close."""

    def __init__(self) -> None:
        self.close_code: int | None = None

    async def send(self, data: str | bytes) -> None:
        await trio.lowlevel.checkpoint()

    async def receive(self) -> bytes:
        return await trio.sleep_forever()

    async def close(self, code: int, reason: str = "") -> None:
        self.close_code = code


class EndedCommand:
    async def receive(self) -> tuple[str, bytes]:
        return "stdout", b""

    async def exit_code(self) -> int:
        return 0


@pytest.mark.parametrize("ended_by", ["timeout", "shutdown"])
async def test_the_connection_stays_open_after_the_close_frame(ended_by: str, mock_clock: Any) -> None:
    """The server closes the connection when `relay_exec_session` returns. Late input then reset it, and the exit code
    was lost.
    """
    socket, closing, returned = SilentClient(), ShutdownSignal(), trio.Event()

    async def serve() -> None:
        await exec_socket.relay_exec_session(socket, EndedCommand(), closing, check_s=60.0, still_allowed=lambda: True)
        returned.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        await trio.testing.wait_all_tasks_blocked()
        assert (socket.close_code, returned.is_set()) == (1000, False)
        mock_clock.jump(exec_socket.LINGER_S / 2)
        await trio.testing.wait_all_tasks_blocked()
        assert not returned.is_set()
        if ended_by == "timeout":
            mock_clock.jump(exec_socket.LINGER_S)
        else:
            closing.close()
        await trio.testing.wait_all_tasks_blocked()
        assert returned.is_set()


def test_exec_commands_are_parsed_from_shell_or_json_syntax() -> None:
    assert parse_command(None) == ("sh",)
    assert parse_command("sh -c 'echo hi'") == ("sh", "-c", "echo hi")
    assert parse_command('["a b", "c"]') == ("a b", "c")
    for bad in ("", "[]", "[1]", "'"):
        with pytest.raises(InvalidRequest):
            parse_command(bad)
