"""Tests that each of many WebSocket clients gets every event once, and that stalled clients delay no others."""

import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from msgspec import Struct

from api.serve import ServeConfig, serve
from consensus import commands
from consensus.model.alert import Alert, Severity

SEND_TIMEOUT_S = 1000.0
"""Passes only when the test says so: any client can stand still for some time on a busy machine."""
CLIENT_BYTES = 100_000
"""Allowed server memory for each client, including its queued messages."""
ALLOWANCE_BYTES = 32_000_000


class Crowd(Struct, frozen=True, kw_only=True):
    """All clients get `events` events; then `stalled` clients stop reading, and the others get `events_after` more."""

    clients: int
    events: int
    stalled: int
    events_after: int
    message_bytes: int
    burst: int = 20


# The events for a stalled client must exceed the socket buffers of the kernel.
CROWDS = [
    Crowd(clients=40, events=200, stalled=4, events_after=200, message_bytes=2_000),
    pytest.param(
        Crowd(clients=1000, events=1000, stalled=100, events_after=400, message_bytes=300),
        marks=[pytest.mark.soak, pytest.mark.timeout(1800)],
    ),
]


def rss_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


class Lines:
    """The lines of JSON that the client process prints."""

    def __init__(self, process: trio.Process) -> None:
        assert process.stdout is not None
        self._stdout = process.stdout
        self._buffer = b""

    async def next(self) -> dict[str, int]:
        while b"\n" not in self._buffer:
            data = await self._stdout.receive_some()
            assert data, "the client process has ended; see its stderr"
            self._buffer += data
        line, _, self._buffer = self._buffer.partition(b"\n")
        report: dict[str, int] = json.loads(line)
        return report


async def raise_alerts(world: Any, crowd: Crowd, first: int, count: int) -> None:
    text = "m" * crowd.message_bytes
    for number in range(first, first + count):
        alert = Alert(id=f"a{number}", severity=Severity.INFO, resource="cluster", message=text, created_at_s=1.0)
        await world.propose(commands.RaiseAlert(alert=alert))
        if number % crowd.burst == 0:
            await trio.sleep(0.001)


@pytest.fixture
def clock() -> trio.testing.MockClock:
    """The real time, in which a test can jump."""
    return trio.testing.MockClock(rate=1.0)


@pytest.fixture
async def address(world: Any) -> AsyncIterator[tuple[str, int]]:
    """The API's address; small send buffers make the server notice a stalled client soon."""
    config = ServeConfig(send_timeout_s=SEND_TIMEOUT_S, grace_s=1.0, send_buffer_bytes=16_384)
    shutdown = trio.Event()
    async with trio.open_nursery() as nursery:

        async def run(*, task_status: Any) -> None:
            await serve(world.app, bind=[("127.0.0.1", 0)], shutdown=shutdown, config=config, task_status=task_status)

        (bound,) = await nursery.start(run)
        yield bound
        shutdown.set()


@pytest.mark.slow
@pytest.mark.parametrize("crowd", CROWDS, ids=lambda crowd: f"{crowd.clients}x{crowd.events}")
async def test_each_client_gets_every_event_once_and_stalled_clients_are_disconnected(
    world: Any, address: tuple[str, int], crowd: Crowd, clock: trio.testing.MockClock
) -> None:
    """The clients check their events in another process (crowd.py), so the memory measured here is the server's."""
    token = (await world.login())["Authorization"].removeprefix("Bearer ")
    numbers = (crowd.clients, crowd.events, crowd.stalled, crowd.events_after)
    argv = [sys.executable, "-m", "tests.api.events.crowd", address[0], str(address[1]), token, *map(str, numbers)]
    before = rss_bytes()
    async with trio.open_nursery() as nursery:
        process = await nursery.start(partial(trio.run_process, argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        clients = Lines(process)
        assert await clients.next() == {"connected": crowd.clients}
        connected = rss_bytes()
        all_s = await _deliver(world, clients, crowd, 0, crowd.events, crowd.clients * crowd.events)
        delivered = rss_bytes()
        rest = crowd.clients * crowd.events + (crowd.clients - crowd.stalled) * crowd.events_after
        rest_s = await _deliver(world, clients, crowd, crowd.events, crowd.events_after, rest)
        with_stalled = rss_bytes()
        # If the stalled clients delayed the others, it would be by their timeout.
        assert rest_s < SEND_TIMEOUT_S
        clock.jump(SEND_TIMEOUT_S + 1)
        await trio.testing.wait_all_tasks_blocked(0.01)
        assert process.stdin is not None
        await process.stdin.send_all(b"\n")
        assert await clients.next() == {"disconnected": crowd.stalled}
        await process.stdin.aclose()
    while world.app.closing.waiting:  # noqa: ASYNC110
        await trio.sleep(0.05)
    after = rss_bytes()
    print(
        f"{crowd}: {all_s:.1f} s for all, {rest_s:.1f} s for the others; bytes: {before:,} before, {connected:,}"
        f" connected, {delivered:,} after the first events, {with_stalled:,} with the stalled, {after:,} after"
    )
    history_bytes = (crowd.events + crowd.events_after) * (crowd.message_bytes + 1000) * 3
    assert with_stalled - before < history_bytes + crowd.clients * CLIENT_BYTES + ALLOWANCE_BYTES


async def _deliver(world: Any, clients: Lines, crowd: Crowd, first: int, count: int, expected: int) -> float:
    """Raise `count` alerts, and return the seconds until the clients have `expected` events in total."""
    began_s = trio.current_time()
    await raise_alerts(world, crowd, first, count)
    assert await clients.next() == {"events": expected}
    return trio.current_time() - began_s
