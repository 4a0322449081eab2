"""Tests bulk transfers in worker threads: stalled connections, errors and cancellation."""

import os
import socket
from collections.abc import Iterator

import pytest
import trio

from runtime import bulk_transfer
from runtime.bulk_transfer import SocketWait, Steps, run_transfer_in_threads, with_idle_timeout

DATA = os.urandom(5_000_000)


@pytest.fixture
def socket_pair() -> Iterator[tuple[trio.socket.SocketType, trio.socket.SocketType]]:
    left, right = (trio.socket.from_stdlib_socket(end) for end in socket.socketpair())
    with left, right:
        yield left, right


def _send_steps(connection: trio.socket.SocketType, data: bytes) -> Steps[None]:
    rest = memoryview(data)
    while rest:
        yield SocketWait(connection, writable=True)
        rest = rest[os.write(connection.fileno(), rest) :]


def _receive_steps(connection: trio.socket.SocketType, count: int) -> Steps[bytes]:
    received = b""
    while len(received) < count:
        yield SocketWait(connection, wanted_bytes=min(100_000, count - len(received)), gather_s=0.01)
        received += os.read(connection.fileno(), 100_000)
    return received


async def test_data_arrives_complete_despite_pauses(
    socket_pair: tuple[trio.socket.SocketType, trio.socket.SocketType],
) -> None:
    left, right = socket_pair
    received = b""

    async def receive() -> None:
        nonlocal received
        received = await run_transfer_in_threads(_receive_steps(right, len(DATA)))

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive)
            await run_transfer_in_threads(_send_steps(left, DATA[:1_000_000]))
            await trio.sleep(2 * bulk_transfer._THREAD_WAIT_S)  # The event loop waits now.
            await run_transfer_in_threads(_send_steps(left, DATA[1_000_000:]))
    assert received == DATA


async def test_idle_and_cancelled_transfers_end(
    socket_pair: tuple[trio.socket.SocketType, trio.socket.SocketType],
) -> None:
    ended = []

    def silent(idle_s: float) -> Steps[None]:
        try:
            yield SocketWait(socket_pair[0], idle_s=idle_s)
        finally:
            ended.append(True)

    with pytest.raises(trio.TooSlowError):
        await run_transfer_in_threads(silent(0.01))
    with trio.move_on_after(0.01) as scope:
        await run_transfer_in_threads(silent(60.0))
    assert scope.cancelled_caught
    assert len(ended) == 2


async def test_a_transfer_can_continue_after_an_idle_timeout(
    socket_pair: tuple[trio.socket.SocketType, trio.socket.SocketType],
) -> None:
    closed = []

    def silent() -> Steps[None]:
        try:
            yield SocketWait(socket_pair[0])
        finally:
            closed.append(True)

    def steps() -> Steps[bytes]:
        with pytest.raises(trio.TooSlowError):
            yield from with_idle_timeout(silent(), 0.01)
        yield from with_idle_timeout(_send_steps(socket_pair[0], b"late"), 60.0)
        return (yield from with_idle_timeout(_receive_steps(socket_pair[1], 4), 60.0))

    assert await run_transfer_in_threads(steps()) == b"late"
    assert closed == [True]


async def test_errors_are_raised_unchanged() -> None:
    def failing() -> Steps[None]:
        yield from ()
        raise OSError("the disk is full")

    with pytest.raises(OSError, match="the disk is full"):
        await run_transfer_in_threads(failing())


async def test_long_transfers_do_not_starve_others(
    socket_pair: tuple[trio.socket.SocketType, trio.socket.SocketType], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also those whose connections are always ready."""
    monkeypatch.setattr(bulk_transfer, "_THREADS", trio.CapacityLimiter(1))
    monkeypatch.setattr(bulk_transfer, "_BURST_S", 0.01)
    is_over = False

    def endless() -> Steps[None]:
        while not is_over:
            yield SocketWait(socket_pair[0], writable=True)

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_transfer_in_threads, endless())
            await run_transfer_in_threads(_send_steps(socket_pair[1], b"x"))
            is_over = True
