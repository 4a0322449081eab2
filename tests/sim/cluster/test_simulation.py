"""Tests the simulator itself: its clock, replication lag, and containers that outlive their daemon."""

import threading
import time

import anyio.to_thread
import httpx2
import pytest
import trio

from tests.support.apps import deploy, wait_running
from tests.support.leaders import followers, leader, wait_all_voting
from tests.support.simulated.apps import Sleeper
from tests.support.simulated.loop import open_loop


def test_time_passes_only_while_the_test_waits():
    with open_loop(()) as loop:
        began = time.time()
        threading.Event().wait(0.05)
        assert (time.time(), time.monotonic()) == (began, 0)
        time.sleep(3600)
        assert (time.time() - began, time.monotonic()) == pytest.approx((3600, 3600))
        assert loop.call(trio.current_time) == pytest.approx(3600, abs=1e-6)
    assert time.time() < began + 3600


def test_a_timer_ends_after_its_deadline():
    with open_loop(()) as loop:
        loop.run(trio.sleep_until, 0.5)
        assert time.monotonic() > 0.5


def test_no_timeout_passes_while_a_thread_works():
    async def work():
        with trio.fail_after(0.001):
            await anyio.to_thread.run_sync(threading.Event().wait, 0.05)
            await trio.to_thread.run_sync(threading.Event().wait, 0.05)
            await trio.to_thread.run_sync(trio.from_thread.run, trio.sleep, 0.0005)

    with open_loop(()) as loop:
        loop.run(work)
        assert time.monotonic() == pytest.approx(0.0005, abs=1e-6)


def test_a_stalled_thread_moves_the_clock_no_faster_than_real_time(monkeypatch):
    """The next deadline may be the test's own timeout, as while a daemon starts."""
    monkeypatch.setattr("tests.support.simulated.loop._BLOCKED_WORK_S", 0.01)

    async def work():
        with trio.fail_after(3600):
            await trio.to_thread.run_sync(threading.Event().wait, 0.1)

    with open_loop(()) as loop:
        began_s = time.perf_counter()
        loop.run(work)
        assert time.monotonic() <= time.perf_counter() - began_s


def test_an_error_of_a_task_fails_the_test():
    async def fail():
        raise KeyError("a program of a container")

    with pytest.RaisesGroup(KeyError), open_loop(()) as loop:
        loop.call(loop.nursery.start_soon, fail)


@pytest.mark.slow
def test_a_lagging_follower_waits_for_the_leader_and_requests_time_out(simulate):
    cluster = simulate()
    wait_all_voting(cluster)
    slow = followers(cluster)[0]
    slow.lag_s = 0.3
    with cluster.client(slow.number, timeout_s=0.2) as client, pytest.raises(httpx2.ReadTimeout):
        client.get("/api/cluster?consistent=true")
    with cluster.client(slow.number, timeout_s=5) as client:
        assert client.get("/api/cluster?consistent=true").status_code == 200


@pytest.mark.slow
def test_containers_outlive_their_daemon(simulate):
    cluster = simulate()
    wait_all_voting(cluster)
    deploy(cluster, 2, {"name": "web", "image": "web", "command": ["sleep", "600"], "replicas": 3})
    before = cluster.list_running()
    first = leader(cluster)
    assert first.sigterm() == 0
    first.start()
    wait_all_voting(cluster)
    wait_running(cluster, first.number, "web", 3)
    assert cluster.list_running() == before
    assert len(before) == 3


@pytest.mark.slow
def test_a_paused_daemon_responds_only_after_it_continues(simulate):
    cluster = simulate(nodes=1)
    app = Sleeper(cluster, "web")
    deploy(cluster, 1, app.body(1))
    cluster.node(1).sigstop()
    with cluster.client(1, timeout_s=60) as client:
        with pytest.raises(httpx2.ReadTimeout):
            client.get("/api/health")
        assert len(app.processes()) == 1
        cluster.node(1).sigcont()
        assert client.get("/api/apps/web").status_code == 200


def test_the_event_loop_of_a_command_runs_under_the_simulated_clock():
    with open_loop(()):
        trio.run(trio.sleep, 3600)
        assert time.monotonic() == pytest.approx(3600, abs=1e-6)
