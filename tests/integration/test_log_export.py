"""Tests that all log lines of busy containers reach a target that is temporarily unreachable or slow."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import psutil
import pytest
import trio

from tests.hivemind.exports.target import FakeElasticsearch, elasticsearch
from tests.support.addresses import refusing_server
from tests.support.apps import containers, deploy
from tests.support.cluster import Cluster
from tests.support.metrics import longest_steps
from tests.support.waiting import wait_until

pytestmark = pytest.mark.docker


@contextmanager
def served_target() -> Iterator[FakeElasticsearch]:
    """A target in a thread of its own."""
    ready, started = threading.Event(), []

    async def serve() -> None:
        async with elasticsearch() as target:
            started.append((target, trio.lowlevel.current_trio_token(), stop := trio.Event()))
            ready.set()
            await stop.wait()

    thread = threading.Thread(target=trio.run, args=(serve,))
    thread.start()
    ready.wait(10)
    target, token, stop = started[0]
    try:
        yield target
    finally:
        token.run_sync_soon(stop.set)
        thread.join(10)


@pytest.mark.parametrize(
    ("lines_per_s", "seconds", "away_s"),
    [(1000, 6, 2), pytest.param(10_000, 60, 20, marks=pytest.mark.soak)],
)
def test_no_line_is_lost_or_stored_twice(
    cluster: Callable[..., Cluster],
    docker_host: str,
    figure: Callable[[str], None],
    lines_per_s: int,
    seconds: int,
    away_s: int,
) -> None:
    one = cluster(nodes=1, runtime="docker", docker_host=docker_host)
    total = lines_per_s * seconds
    burst = f"j=$((i+{lines_per_s})); seq $i $((j-1)) | sed 's,^,line ,'; i=$j; sleep 1"
    script = f"i=0; while [ $i -lt {total} ]; do {burst}; done"
    body = {
        "name": "busy",
        "image": "busybox:local",
        "command": ["sh", "-c", script],
        "restart": {"policy": "no"},
        "logging": {"max_files": 10},
    }
    with served_target() as target, one.client(1, timeout_s=30) as client:
        answer = client.post("/api/observability/logging/configure", json={"endpoint": target.url})
        assert answer.status_code == 200, answer.text
        process, began_s = psutil.Process(one.node(1).pid), time.monotonic()
        cpu_s, before = sum(process.cpu_times()[:2]), process.memory_info().rss
        deploy(one, 1, {**body, "replicas": 1}, running=False)
        largest = 0
        for answer_, pause_s in (((503, b"busy"), 0.0), (None, 1.0), (None, 0.0)):
            wait_until(lambda: target.requests, 30, "lines arrive")
            target.answer, target.pause_s = answer_, pause_s
            until_s = time.monotonic() + away_s
            while time.monotonic() < until_s:
                largest = max(largest, process.memory_info().rss)
                time.sleep(0.2)
        wait_until(lambda: _has_ended(one), seconds + 60, "the container ends")
        took_s = time.monotonic() - began_s
        wait_until(
            lambda: len(target.stored) >= total and len(_lines(target)) >= total,
            120,
            lambda: _describe_missing(target, total),
        )
        cpu_s = sum(process.cpu_times()[:2]) - cpu_s
        answer = client.get("/api/observability")
    assert sorted(_lines(target), key=lambda line: int(line.split()[1])) == [f"line {i}" for i in range(total)]
    assert target.doubled == []
    status = next(each for each in answer.json()["data"]["nodes"] if each["name"] == "logging")
    assert (status["state"], status["dropped"]) == ("working", 0)
    assert largest - before < 125 * 2**20
    daemon = f"{cpu_s / took_s:.0%} of a core, at most {largest / 2**20:.0f} MiB, {longest_steps(one, 1)}"
    figure(f"log export: {total} lines, container ended after {took_s:.0f} s of {seconds}; daemon: {daemon}")


def test_a_restarted_daemon_sends_the_rest_to_the_current_target(cluster: Callable[..., Cluster]) -> None:
    one = cluster(nodes=1)
    command = ["sh", "-c", "echo line of $NAME; sleep 3600"]

    def run(name: str) -> str:
        body = {"name": name, "image": "any", "command": command, "env": {"NAME": name}, "stop_grace_period": "200ms"}
        return deploy(one, 1, {**body, "replicas": 1})[0]

    with served_target() as former, served_target() as present, one.client(1, timeout_s=30) as client:
        for target, name in ((former, "first"), (present, "second")):
            answer = client.post("/api/observability/logging/configure", json={"endpoint": target.url})
            assert answer.status_code == 200, answer.text
            container = run(name)
            wait_until(lambda target=target, name=name: f"line of {name}" in target.messages, 30, name)
        # Without the target's answer, the daemon would send the line again.
        positions = one.node(1).data_dir / "log-positions.json"
        wait_until(lambda: positions.exists() and container in positions.read_text(), 30, "the answer is noted")
        requests = former.requests
        one.node(1).sigterm()
        one.node(1).start()
        one.wait_ready([1])
        run("third")
        wait_until(lambda: "line of third" in present.messages, 30, "third")
        assert (former.requests, present.doubled) == (requests, [])


def test_a_target_that_is_gone_does_not_delay_the_stop_of_a_daemon(
    cluster: Callable[..., Cluster], docker_host: str
) -> None:
    one = cluster(nodes=1, runtime="docker", docker_host=docker_host)
    with one.client(1, timeout_s=30) as client, refusing_server() as nothing:
        for name in ("logging", "tracing"):
            answer = client.post(f"/api/observability/{name}/configure", json={"endpoint": f"http://{nothing}"})
            assert answer.status_code == 200, answer.text

        command = ["sh", "-c", "echo hello; sleep 3600"]
        body = {"name": "web", "image": "busybox:local", "command": command, "stop_grace_period": "200ms"}
        deploy(one, 1, {**body, "replicas": 1})

        def failing() -> bool:
            exports = client.get("/api/observability").json()["data"]["nodes"]
            return {each["name"] for each in exports if each["state"] == "failing"} == {"logging", "tracing"}

        wait_until(failing, 30, "both exports fail")
        assert one.node(1).sigterm() == 0


def _lines(target: FakeElasticsearch) -> list[str]:
    return [message for message in target.messages if message.startswith("line ")]


def _describe_missing(target: FakeElasticsearch, total: int) -> str:
    missing = sorted({*range(total)} - {int(line.split()[1]) for line in _lines(target)})
    return f"{len(missing)} lines: {missing[:5]} to {missing[-5:]}; ids that came twice: {target.doubled[:5]}"


def _has_ended(cluster: Cluster) -> bool:
    found: list[dict[str, Any]] = containers(cluster, 1, "busy")
    return bool(found) and found[0]["status"] in ("completed", "stopped", "failed")


def test_the_audit_log_arrives(cluster: Callable[..., Cluster]) -> None:
    one = cluster(nodes=1)
    with served_target() as target, one.client(1, timeout_s=30) as client:
        client.post("/api/observability/logging/configure", json={"endpoint": target.url}).raise_for_status()
        client.post("/api/groups", json={"name": "crew"}).raise_for_status()
        (line,) = wait_until(lambda: [text for text in target.messages if '"POST /groups"' in text], 30, "the record")
    assert '"login":"basic"' in line
