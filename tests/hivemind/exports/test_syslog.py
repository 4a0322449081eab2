"""Tests that log lines count as sent to syslog only once the server's machine has received them."""

import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path

import pytest
import trio

from hivemind.exports import syslog
from hivemind.exports.delivery import TargetAway
from hivemind.exports.log_lines import START, LogChunk, LogOrigin
from hivemind.exports.syslog import SyslogTarget
from runtime.container_access import LogLine
from tests.support.git_server import write_certificate


def _make_batch(text: bytes) -> list[LogChunk]:
    return [LogChunk(LogOrigin(node="n", container="web-0", id="t1"), START, [LogLine("stdout", 1e9, text)])]


@pytest.fixture
async def listener() -> AsyncIterator[trio.SocketListener]:
    (made,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with made:
        yield made


def _connect(listener: trio.SocketListener, kind: str = "tcp") -> aclosing[SyslogTarget]:
    return aclosing(SyslogTarget(f"syslog+{kind}", "127.0.0.1", listener.socket.getsockname()[1], "logs"))


@pytest.mark.parametrize("kind", ["tcp", "tls"])
async def test_a_server_that_closes_idle_connections_gets_every_batch(
    listener: trio.SocketListener, kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    write_certificate(certificate, key, "127.0.0.1")
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    async with _connect(listener, kind) as target:
        for text in (b"one", b"two", b"three"):
            with trio.fail_after(10):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(target.send, _make_batch(text))
                    tcp = await listener.accept()
                    stream = tcp if kind == "tcp" else trio.SSLStream(tcp, context, server_side=True)
                    assert (await stream.receive_some()).endswith(text)
            await stream.aclose()


async def test_a_batch_on_a_stale_connection_is_resent(
    listener: trio.SocketListener, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a power cut of the server, or if its end of the connection is still on the way, only a reset tells."""
    monkeypatch.setattr(syslog._Connection, "is_closed", lambda self: False)
    async with _connect(listener) as target:
        await target.send(_make_batch(b"one"))
        async with await listener.accept() as stream:
            await stream.receive_some()
        with pytest.raises(TargetAway, match=r"Broken pipe|reset"):
            await target.send(_make_batch(b"two"))
        await target.send(_make_batch(b"two"))
        async with await listener.accept() as stream:
            assert (await stream.receive_some()).endswith(b"two")


async def test_lines_still_in_the_send_buffer_do_not_count_as_sent(
    listener: trio.SocketListener, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(syslog, "TIMEOUT_S", 0.2)
    listener.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
    async with _connect(listener) as target:
        with pytest.raises(TargetAway, match="no progress"):
            await target.send(_make_batch(b"x" * 20_000))


async def test_lines_wait_while_nothing_listens_on_the_udp_port() -> None:
    with trio.socket.socket(type=socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))
        target = SyslogTarget("syslog", "127.0.0.1", server.getsockname()[1], "logs")
        await target.send(_make_batch(b"one"))
        assert (await server.recv(1000)).endswith(b"one")
        # A socket that is connected to another peer takes no datagrams, and keeps the port from other programs.
        await server.connect(server.getsockname())
        with pytest.raises(TargetAway, match="Connection refused"):
            await target.send(_make_batch(b"two"))
