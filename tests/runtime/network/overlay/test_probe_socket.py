"""Tests the overlay probe socket over loopback."""

import socket

import trio

from runtime.network.overlay.plan import ECHO_PORT
from runtime.network.overlay.probe_socket import EchoSocket
from tests.support.addresses import free_addresses
from tests.support.waiting import wait_until_async

RANGES = ("127.0.0.0/8",)


async def test_probes_from_allowed_ranges_are_answered_until_they_expire() -> None:
    answered: list[str] = []
    here, there = free_addresses(2, (ECHO_PORT,))
    ranges = RANGES

    async def both() -> bool:
        return len(answered) == 2

    with EchoSocket(here, answered.append) as prober, EchoSocket[str](there, answered.append) as other:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(prober.run, lambda: RANGES)
            nursery.start_soon(other.run, lambda: ranges)
            prober.send_probe(there, "short")
            prober.send_probe(there, "full", 1400)
            await wait_until_async(both, 5, "both answers")
            assert sorted(answered) == ["full", "short"]
            prober.send_probe(there, "late")
            prober.forget_pending_probes()
            ranges = ("10.0.0.0/8",)
            prober.send_probe(there, "outside")
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
                stranger.sendto(b"malformed", (there, ECHO_PORT))
            await trio.sleep(0.2)
            assert len(answered) == 2
            nursery.cancel_scope.cancel()
