"""Run bulk data transfers between sockets, files and hashes in worker threads.

On the event loop, scheduling each chunk would cost more CPU than processing it, and would delay all other tasks. So a
transfer is written as a generator (`Steps`) that yields a `SocketWait` whenever it needs a socket to be ready.
`run_transfer_in_threads` drives that generator in threads, and leaves only long waits to the event loop.
"""

import math
import select
import socket
import time
from abc import abstractmethod
from collections.abc import AsyncIterator, Callable, Generator
from typing import NamedTuple

import trio

from runtime.read_coalescing import wait_for_bytes

Bytes = bytes | bytearray | memoryview

_THREAD_WAIT_S = 0.2
"""How long a thread waits for a socket before it hands the wait over to the event loop."""
_BURST_S = 0.5
"""How long a transfer runs in a thread before returning to the event loop, which allows cancellation and fairness."""
_THREADS = trio.CapacityLimiter(32)
"""A separate thread limit for transfers, so that other tasks' threads do not queue behind slow connections."""


class SocketWait(NamedTuple):
    """A transfer's request to wait until a socket is writable or readable.

    For reads, the kernel accumulates `wanted_bytes` for at most `gather_s`. This saves CPU, because every read costs
    about the same and bulk data arrives only a few packets at a time. After `idle_s`, the wait raises TooSlowError.
    """

    connection: trio.socket.SocketType
    writable: bool = False
    wanted_bytes: int = 1
    gather_s: float = 0.0
    idle_s: float = math.inf


type Steps[T] = Generator[SocketWait, None, T]
"""A transfer, as a generator that yields before each read and whenever a send would block.

It may be resumed in a different thread after each yield.
"""


class BulkChunks[T](AsyncIterator[T]):
    """An async iterator of data chunks that can alternatively be drained in a worker thread."""

    @abstractmethod
    async def drain_into(self, take: Callable[[Bytes], Steps[None]]) -> None:
        """Pass all remaining chunks to `take`. Raises the errors of both the source and `take`."""


async def run_transfer_in_threads[T](steps: Steps[T]) -> T:
    """Run `steps` in worker threads and return its result.

    The generator may catch a wait's TooSlowError and continue without that connection. Raises the errors of `steps`,
    and the errors of a closed connection.
    """
    result: list[T] = []
    too_slow: trio.TooSlowError | None = None
    try:
        while waits := await trio.to_thread.run_sync(_advance_in_thread, steps, too_slow, result, limiter=_THREADS):
            too_slow = None
            try:
                await _wait_for_socket(waits)
            except trio.TooSlowError as error:
                too_slow = error
    finally:
        steps.close()
    return result[0]


def with_idle_timeout[T](steps: Steps[T], idle_s: float) -> Steps[T]:
    """Wrap `steps` so that each of its waits raises TooSlowError after `idle_s`."""
    try:
        while True:
            try:
                waits = next(steps)
            except StopIteration as end:
                result: T = end.value
                return result
            yield waits._replace(idle_s=idle_s)
    finally:
        steps.close()


async def run_transfer_in_event_loop[T](steps: Steps[T]) -> T:
    """Run `steps` on the event loop and return its result.

    This is for small amounts of data, and for unauthenticated clients.

    A TooSlowError ends the transfer.
    """
    try:
        while True:
            try:
                waits = next(steps)
            except StopIteration as end:
                result: T = end.value
                return result
            if waits.wanted_bytes > 1:
                await wait_for_bytes(waits.connection, waits.wanted_bytes, waits.gather_s)
            await _wait_for_socket(waits)
    finally:
        steps.close()


async def _wait_for_socket(waits: SocketWait) -> None:
    with trio.fail_after(waits.idle_s):
        if waits.writable:
            await trio.lowlevel.wait_writable(waits.connection)
        else:
            await trio.lowlevel.wait_readable(waits.connection)


def _advance_in_thread[T](steps: Steps[T], too_slow: trio.TooSlowError | None, result: list[T]) -> SocketWait | None:
    """Advance the transfer in this thread until a socket is not ready or `_BURST_S` has passed.

    Returns the pending `SocketWait`, or None if the transfer has finished, in which case its result is appended to
    `result`. `too_slow` is the previous wait's error, if any, and is thrown into the generator.
    """
    ends_s = time.monotonic() + _BURST_S
    while True:
        try:
            waits = next(steps) if too_slow is None else steps.throw(too_slow)
            too_slow = None
        except StopIteration as end:
            result.append(end.value)
            return None
        if not _poll_socket(waits) or time.monotonic() > ends_s:
            return waits


def _poll_socket(waits: SocketWait) -> bool:
    connection = waits.connection
    poll = select.poll()
    poll.register(connection.fileno(), select.POLLOUT if waits.writable else select.POLLIN)
    if waits.wanted_bytes > 1:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, waits.wanted_bytes)
        try:
            if poll.poll(waits.gather_s * 1000):
                return True
        finally:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
    return bool(poll.poll(_THREAD_WAIT_S * 1000))
