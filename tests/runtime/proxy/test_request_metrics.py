"""Tests per-app request metrics, summed across HAProxy workers."""

from typing import Any

import pytest

from runtime.proxy.haproxy import HaproxyProcesses
from runtime.proxy.request_metrics import RequestCounts, RequestMetricsCollector, RequestTotals

_HEAD = "# pxname,svname,bin,bout,hrsp_1xx,hrsp_2xx,hrsp_3xx,hrsp_4xx,hrsp_5xx,rtime,\n"


class FakeHaproxy:
    """`counts`: worker → target → number of answers with status 200, all of the replica web.1, and with 503."""

    def __init__(self) -> None:
        self.counts: dict[int, dict[str, tuple[int, int]]] = {}
        self.wrong: dict[int, str] = {}

    async def processes(self) -> HaproxyProcesses | None:
        return HaproxyProcesses(1, 0, False, tuple(self.counts)) if self.counts else None

    async def ask(self, command: str) -> str:
        worker = int(command.split()[0].removeprefix("@!"))
        if worker in self.wrong:
            return self.wrong[worker]
        rows = self.counts[worker].items()
        return _HEAD + "".join(
            f"{name},BACKEND,{ok},0,0,{ok},0,0,{bad},250,\n{name},web.1,{ok},0,0,{ok},0,0,0,125,\n"
            for name, (ok, bad) in rows
        )


async def test_requests_count_once_over_reloads() -> None:
    haproxy: Any = FakeHaproxy()
    figures = RequestMetricsCollector(haproxy)
    web, other, blog = "default:web:0a", "default:web:0b:plain", "shop:blog:0c"
    assert await figures.read() == RequestTotals()
    haproxy.counts = {7: {web: (10, 0), other: (1, 1), "no-route": (5, 0)}}
    totals = await figures.read()
    assert totals.apps == {
        ("default", "web"): RequestCounts(answers=(0, 11, 0, 0, 1), response_s=3.0, received_bytes=11)
    }
    assert totals.replicas == {"web.1": RequestCounts(answers=(0, 11, 0, 0, 0), response_s=1.375, received_bytes=11)}
    # A reload: the old worker finishes its requests, then ends.
    haproxy.counts = {7: {web: (12, 0), other: (1, 1)}, 8: {web: (3, 0), blog: (1, 0)}}
    totals = await figures.read()
    assert totals.apps["default", "web"].answers == (0, 16, 0, 0, 1)
    haproxy.counts = {8: {web: (4, 0), blog: (1, 0)}}
    totals = await figures.read()
    assert {app: total.count for app, total in totals.apps.items()} == {("default", "web"): 18, ("shop", "blog"): 1}
    haproxy.counts = {8: {web: (4, 0)}}
    assert (await figures.read()).apps.keys() == {("default", "web")}


@pytest.mark.parametrize(
    "answer", ["Can't find the target PID matching the prefix '@!7'.\n", "", f"{_HEAD}default:web:0a,BACK"]
)
async def test_a_worker_that_ends_meanwhile_changes_no_count(answer: str) -> None:
    haproxy: Any = FakeHaproxy()
    haproxy.counts = {7: {"default:web:0a": (10, 0)}, 8: {"default:web:0a": (0, 0)}}
    figures = RequestMetricsCollector(haproxy)
    await figures.read()
    haproxy.counts = {7: {"default:web:0a": (12, 0)}, 8: {"default:web:0a": (1, 0)}}
    haproxy.wrong = {7: answer}
    assert (await figures.read()).apps["default", "web"].count == 1
    haproxy.wrong = {}
    assert (await figures.read()).apps["default", "web"].count == 3


async def test_requests_before_the_daemon_started_are_not_counted() -> None:
    haproxy: Any = FakeHaproxy()
    haproxy.counts = {7: {"default:web:0a": (1000, 0)}}
    figures = RequestMetricsCollector(haproxy)
    assert [total.count for total in (await figures.read()).apps.values()] == [0]
    haproxy.counts = {7: {"default:web:0a": (1001, 0)}}
    assert [total.count for total in (await figures.read()).apps.values()] == [1]
    # The replica was removed from the proxy, and is back with new counters.
    haproxy.counts = {7: {"default:web:0a": (3, 0)}}
    assert (await figures.read()).replicas["web.1"].count == 4
