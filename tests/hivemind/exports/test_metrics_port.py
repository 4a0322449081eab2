"""Tests the dedicated metrics port, with a real socket."""

from collections.abc import Collection

import httpx2
import pytest
import trio
import trio.testing

from consensus import commands as c
from hivemind.exports.metrics_port import MetricsServer
from tests.consensus.making import Feed
from tests.support.addresses import free_port
from tests.support.waiting import wait_until_async


def _render(groups: Collection[str]) -> bytes:
    return " ".join(groups).encode()


async def _wait_for_status(served: MetricsServer, text: str) -> None:
    """Returns when the status contains `text`."""

    async def there() -> bool:
        return text in repr(served.status())

    await wait_until_async(there, 60, text)


@pytest.fixture
def feed() -> Feed:
    return Feed()


async def test_the_metrics_port_is_opened_as_configured(feed: Feed, nursery: trio.Nursery) -> None:
    port = free_port("127.0.0.1")
    served = MetricsServer(feed.fsm, _render, bind="127.0.0.1")
    nursery.start_soon(served.run)
    assert served.status().state == "off"
    feed.accepted(c.ChangeSettings({"metrics.port": port, "metrics.path": "/numbers"}))
    await _wait_for_status(served, "working")
    async with httpx2.AsyncClient(trust_env=False) as client:
        answer = await client.get(f"http://127.0.0.1:{port}/numbers")
        assert (answer.status_code, answer.text) == (200, "node container health network scheduler")
        assert answer.headers["content-type"].startswith("text/plain; version=")
        assert (await client.get(f"http://127.0.0.1:{port}/metrics")).text == "the metrics are at /numbers\n"
        assert (await client.post(f"http://127.0.0.1:{port}/numbers")).status_code == 405
    assert served.status().sent == 1

    feed.accepted(c.ChangeSettings({"metrics.collectors": "node,health", "metrics.path": None}))
    await _wait_for_status(served, "path /metrics")
    async with httpx2.AsyncClient(trust_env=False) as client:
        assert (await client.get(f"http://127.0.0.1:{port}/metrics")).text == "node health"

    feed.accepted(c.ChangeSettings({"metrics.port": 0}))
    await _wait_for_status(served, "off")
    (listener,) = await trio.open_tcp_listeners(port, host="127.0.0.1")
    await listener.aclose()


async def test_a_taken_port_is_reported_and_opened_when_it_is_free(
    feed: Feed, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    port = free_port("127.0.0.1")
    (other,) = await trio.open_tcp_listeners(port, host="127.0.0.1")
    served = MetricsServer(feed.fsm, _render, bind="127.0.0.1")
    nursery.start_soon(served.run)
    feed.accepted(c.ChangeSettings({"metrics.port": port}))
    await _wait_for_status(served, "address already in use")
    assert served.status().state == "failing"
    assert await served.check_port(port) == served.status().message
    await other.aclose()
    assert await served.check_port(port) == ""
    await _wait_for_status(served, "working")
    assert await served.check_port(port) == ""
