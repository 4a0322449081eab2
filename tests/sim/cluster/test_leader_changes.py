"""Tests that non-voting workers find a new leader about as fast as voters, unless they are partitioned."""

import itertools
import signal
import time
from contextlib import AsyncExitStack
from statistics import median

import pytest
import trio

from consensus.model.volume_group import LEASE_S, RENEW_S
from hivemind.orchestrator.volumes.writer_leases import WriterLeases
from tests.sim.cluster.test_simulated_faults import Site
from tests.support.leaders import leader, status, wait_voters_chosen
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

_NUMBERS = itertools.count()
_RETRY_S = 0.02


def find_worker(cluster):
    voters = status(cluster, 1)["voters"]
    return next(node for node in cluster.nodes if node.name not in voters)


async def measure_outages(cluster, old, begin_change):
    """Return the seconds until each other node serves a write, a consistent read and an event under a new leader."""
    outages_s = {"write": {}, "read": {}, "event": {}}

    async def repeat(kind, node, request):
        while True:
            response = await request()
            if response.is_success and response.headers["X-Hivemind-Leader"] != old.name:
                outages_s[kind][node.name] = trio.current_time() - began_s
                return
            await trio.sleep(_RETRY_S)

    async def use(node, client):
        def write():
            return client.post("/api/deploy", json={"name": f"app-{next(_NUMBERS)}", "image": "idle", "replicas": 0})

        async with trio.open_nursery() as requests:
            requests.start_soon(repeat, "write", node, write)
            requests.start_soon(repeat, "read", node, lambda: client.get("/api/apps?consistent=true&limit=1"))

    async def follow(node, response):
        # Only a cancellation ends all of the client's nested generators.
        with trio.CancelScope() as scope:
            async for line in response.aiter_lines():
                if marker in line:
                    outages_s["event"].setdefault(node.name, trio.current_time() - began_s)
                    scope.cancel()
        assert scope.cancelled_caught, f"{node.name} ended its stream"

    async def write_marker():
        while (await clients[voter].get("/api/cluster")).headers.get("X-Hivemind-Leader", "") in ("", old.name):  # noqa: ASYNC110
            await trio.sleep(_RETRY_S)
        response = await clients[voter].post("/api/deploy", json={"name": marker, "image": "idle", "replicas": 0})
        response.raise_for_status()

    marker, others = f"marker-{next(_NUMBERS)}", [node for node in cluster.nodes if node is not old]
    async with AsyncExitStack() as stack:
        clients = {
            node.number: await stack.enter_async_context(cluster.async_client(node.number, timeout_s=30))
            for node in others
        }
        voters = (await clients[others[0].number].get("/api/cluster")).json()["data"]["voters"]
        voter = next(node.number for node in others if node.name in voters)
        streams = [
            await stack.enter_async_context(each.stream("GET", "/api/stream/events")) for each in clients.values()
        ]
        began_s = trio.current_time()
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(begin_change, clients[voter])
                nursery.start_soon(write_marker)
                for node, stream in zip(others, streams, strict=True):
                    nursery.start_soon(use, node, clients[node.number])
                    nursery.start_soon(follow, node, stream)
    return outages_s


@pytest.mark.parametrize("nodes", [4, pytest.param(7, marks=pytest.mark.soak)])
def test_workers_resume_within_twice_the_time_of_a_voter(simulate, nodes):
    cluster = simulate(nodes=nodes, seed=1)
    faults = Faults(cluster)

    async def kill(client):
        faults.kill_daemon(old.number)

    async def stop(client):
        old.signal(signal.SIGTERM)

    async def transfer(client):
        (await client.post("/api/cluster/transfer-leader", json={})).raise_for_status()

    async def freeze(client):
        faults.freeze(old.number)

    slow = {}
    for change in (kill, stop, transfer, freeze):
        wait_voters_chosen(cluster)
        time.sleep(3)
        old, voters = leader(cluster), status(cluster, 1)["voters"]
        for kind, outages_s in trio.run(measure_outages, cluster, old, change).items():
            voter_s = median(outage_s for name, outage_s in outages_s.items() if name in voters)
            worker_s = max(outage_s for name, outage_s in outages_s.items() if name not in voters)
            print(f"{change.__name__}, {kind}: voter {voter_s:.3f} s, worker {worker_s:.3f} s")
            if worker_s > 2 * voter_s:
                slow[change.__name__, kind] = voter_s, worker_s
        faults.heal_all()
        if change is stop:
            old.wait()
            old.start()
    assert not slow


def test_a_worker_renews_its_lease_as_soon_as_a_frozen_leader_is_replaced(simulate, tmp_path, monkeypatch):
    """The frozen node has a mirror, so the promises of the mirrors cannot replace the leader's grant."""
    site = Site(simulate(nodes=4, seed=1), tmp_path)
    worker = find_worker(site.cluster)
    site.deploy(node=worker, copies=4)
    # Only nodes that can run the database get a mirror.
    site.deploy(copies=4)
    time.sleep(10)
    first_grants_s, grant = {}, WriterLeases.grant

    def record_grant(leases, state, node_id, copies, now_s):
        assert node_id == worker.name
        first_grants_s.setdefault(leases, now_s - leases._began_s)
        return grant(leases, state, node_id, copies, now_s)

    monkeypatch.setattr(WriterLeases, "grant", record_grant)
    # Shortly before a renewal, which then waits for the frozen leader.
    wait_until(lambda: first_grants_s, 2 * RENEW_S, "a renewal", poll_s=0.01)
    time.sleep(0.9 * RENEW_S)
    site.faults.freeze(leader(site.cluster).number)
    time.sleep(LEASE_S)
    _, after_election_s = first_grants_s.values()
    assert after_election_s < 0.2


def test_an_isolated_worker_refuses_writes_and_ends_its_streams(simulate):
    cluster = simulate(nodes=4, seed=1)
    wait_voters_chosen(cluster)
    worker = find_worker(cluster)
    with cluster.client(worker.number, timeout_s=30) as client:
        with client.stream("GET", "/api/stream/events") as events:
            Faults(cluster).isolate(worker.number)
            began_s = time.monotonic()
            assert "closed, no leader" in events.read().decode()
        assert time.monotonic() - began_s < 10
        assert client.get("/api/stream/events").status_code == 503
        assert client.post("/api/deploy", json={"name": "web", "image": "idle", "replicas": 0}).status_code == 503
