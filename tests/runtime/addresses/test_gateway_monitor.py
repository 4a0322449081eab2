"""Tests the gateway monitor, with the loopback interface as a router that always responds."""

import time

import pytest
import trio

from runtime.addresses import gateway_monitor, interface_addresses
from tests.runtime.addresses.lan import until

pytestmark = pytest.mark.needs("root")


@pytest.mark.parametrize("router", ["127.0.0.1", pytest.param("::1", marks=pytest.mark.soak)])
async def test_a_slow_daemon_does_not_consider_its_router_lost(monkeypatch, nursery, router):
    path, rounds, changes = ("lo", ":" in router), [], []
    monkeypatch.setattr(interface_addresses, "find_gateway", lambda interface, ipv6: router)

    def list_paths():
        rounds.append(path)
        return {path}

    watch = gateway_monitor.GatewayWatch(list_paths, lambda: changes.append(watch.is_router_unreachable(path)))
    nursery.start_soon(watch.run)
    await until(lambda: path in watch._misses, "the first answer")
    monkeypatch.setattr(gateway_monitor, "_INTERVAL_S", 0.01)
    rounds.clear()
    while len(rounds) < 10:
        # Each step of the event loop takes longer than the wait for an answer.
        time.sleep(0.02)  # noqa: ASYNC251
        await trio.lowlevel.checkpoint()
    assert changes == []
