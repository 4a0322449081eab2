"""Tests that many simultaneous TLS handshakes do not hold up the event loop."""

import itertools
import ssl

import trio

from hivemind.peer.handshake_turns import STEPS_PER_ITERATION, wait_for_handshake_turn
from hivemind.peer.tls_stream import TlsStream


async def test_other_tasks_run_between_the_steps_of_many_handshakes(cluster, monkeypatch):
    client_context, server_context = cluster.identity("a").client_context(), cluster.identity("b").server_context()
    streams, steps, counts = [], [], [0]
    for _ in range(100):
        near, far = map(trio.SocketStream, trio.socket.socketpair())
        streams += TlsStream(near, client_context), TlsStream(far, server_context, server_side=True)
    run_step = ssl.SSLObject.do_handshake
    monkeypatch.setattr(ssl.SSLObject, "do_handshake", lambda tls: steps.append(tls) or run_step(tls))

    async with trio.open_nursery() as nursery:
        for stream in streams:
            nursery.start_soon(stream.do_handshake)
        while nursery.child_tasks:
            await trio.lowlevel.checkpoint()
            counts.append(len(steps))
    for stream in streams:
        await stream.aclose()

    assert len(steps) >= 2 * len(streams)
    # This task may run first in one iteration, and last in the next.
    assert max(after - before for before, after in itertools.pairwise(counts)) <= 2 * STEPS_PER_ITERATION


async def test_a_new_handshake_does_not_wait_for_the_backlog():
    served = []

    async def take_turn(name):
        await wait_for_handshake_turn()
        served.append(name)

    async with trio.open_nursery() as nursery:
        for _ in range(100 * STEPS_PER_ITERATION):
            nursery.start_soon(take_turn, "backlog")
        while not served:
            await trio.lowlevel.checkpoint()
        await take_turn("new")

    assert served.index("new") < 5 * STEPS_PER_ITERATION


async def test_cancelled_handshakes_leave_all_turns_free():
    for iterations in range(6):
        async with trio.open_nursery() as nursery:
            for _ in range(10 * STEPS_PER_ITERATION):
                nursery.start_soon(wait_for_handshake_turn)
            for _ in range(iterations):
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for _ in range(STEPS_PER_ITERATION):
            nursery.start_soon(wait_for_handshake_turn)
        for _ in range(3):
            await trio.lowlevel.checkpoint()
        waiting = len(nursery.child_tasks)
        nursery.cancel_scope.cancel()
    assert waiting == 0
