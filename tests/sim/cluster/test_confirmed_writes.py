"""Tests that a successful write takes effect, and reports its own version, under partitions and contention."""

import time
from collections.abc import Callable
from functools import partial
from itertools import count

import pytest
import trio

from runtime.volumes.gateway import VOLUME_ERRORS
from runtime.volumes.results import VolumeNotRecorded, VolumeUnreachable
from tests.support.apps import deploy
from tests.support.leaders import catch_up, followers, leader, wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.faults import Faults

SECRET = "/api/security/secrets/one"


def start_cluster(simulate: Callable[..., SimulatedCluster]) -> SimulatedCluster:
    cluster = simulate(nodes=3, seed=1)
    wait_all_voting(cluster)
    with cluster.client(1) as client:
        client.post("/api/security/secrets/create", json={"name": "one", "value": "old"}).raise_for_status()
        client.post("/api/config-files", json={"name": "one", "content": "old"}).raise_for_status()
    catch_up(cluster)
    return cluster


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_write_at_an_isolated_node_waits_and_takes_effect(
    simulate: Callable[..., SimulatedCluster], role: str
) -> None:
    """The isolated replica has the requested value, and its link is repaired while the request waits."""
    cluster = start_cluster(simulate)
    isolated = leader(cluster) if role == "leader" else followers(cluster)[0]
    others = [node.number for node in cluster.nodes if node is not isolated]
    with cluster.client(isolated.number, timeout_s=30) as stale, cluster.client(others[0], timeout_s=30) as current:
        fault = Faults(cluster).isolate(isolated.number)
        current.put(SECRET, json={"value": "new"}).raise_for_status()
        time.sleep(2.5)

        async def repair() -> None:
            await trio.sleep(1.0)
            await trio.to_thread.run_sync(fault.heal)

        with cluster.loop.repeat([repair], pause_s=1.0):
            response = stale.put(SECRET, json={"value": "old"}, headers={"Idempotency-Key": "back"})
        assert response.raise_for_status().json()["data"]["version"] == 3
        assert current.get(SECRET, params={"consistent": "true"}).json()["data"]["version"] == 3


@pytest.mark.parametrize(("path", "field"), [(SECRET, "value"), ("/api/config-files/one", "content")])
def test_concurrent_updates_get_distinct_versions(
    simulate: Callable[..., SimulatedCluster], path: str, field: str
) -> None:
    cluster, values, responses = start_cluster(simulate), count(), []

    async def update(node: int) -> None:
        async with cluster.async_client(node, timeout_s=30) as client:
            responses.append(await client.put(path, json={field: str(next(values))}))

    with cluster.loop.repeat([partial(update, 1 + number % 3) for number in range(16)], pause_s=1.0):
        time.sleep(1.5)
    assert len(responses) >= 16
    versions = sorted(each.raise_for_status().json()["data"]["version"] for each in responses)
    assert versions == list(range(2, len(responses) + 2))


@pytest.mark.parametrize("is_delivered", [False, True])
def test_the_entry_of_a_deposed_leader_takes_effect_once(
    simulate: Callable[..., SimulatedCluster], is_delivered: bool
) -> None:
    """The leader appends without confirming first, and cannot know whether its successor has the entry."""
    cluster = start_cluster(simulate)
    chief, others = leader(cluster).number, [node.number for node in followers(cluster)]
    with cluster.client(chief, timeout_s=30) as client:
        client.put(SECRET, json={"value": "new"}).raise_for_status()
        fault = Faults(cluster).partition(others, [chief], one_way=is_delivered)

        async def repair() -> None:
            # A request that waited for a confirmation would get 503 before this.
            await trio.sleep(9.0)
            await trio.to_thread.run_sync(fault.heal)

        with cluster.loop.repeat([repair], pause_s=1.0):
            response = client.post("/api/security/secrets/create", json={"name": "two", "value": "text"})
        assert response.status_code == 201, response.text
        assert client.get("/api/security/secrets/two", params={"consistent": "true"}).is_success


def test_an_immediate_revocation_reports_a_partitioned_node(simulate: Callable[..., SimulatedCluster]) -> None:
    cluster = start_cluster(simulate)
    asked, isolated = followers(cluster)
    with cluster.client(asked.number) as client:

        def create_key() -> str:
            key = client.post("/api/auth/api-keys", json={"name": "ci"}).raise_for_status().json()["data"]
            return f"/api/auth/api-keys/{key['id']}"

        assert "warnings" not in client.delete(create_key()).raise_for_status().json()["data"]
        path = create_key()
        Faults(cluster).isolate(isolated.number)
        (warning,) = client.delete(path).raise_for_status().json()["data"]["warnings"]
        assert warning.startswith(f"1 node has not confirmed this change: {isolated.name}. ")


def test_replacing_a_file_without_a_leader_is_a_temporary_error(simulate: Callable[..., SimulatedCluster]) -> None:
    """The replaced file is kept for an undo, which must be recorded in the log."""
    cluster = start_cluster(simulate)
    home, path = followers(cluster)[0], "/api/volumes/data/file?path=/a"
    spec = {
        "name": "web",
        "image": "web",
        "command": ["sleep", "600"],
        "replicas": 1,
        "volumes": [{"name": "data", "mount_path": "/data"}],
    }
    with cluster.client(home.number, timeout_s=60) as client:
        client.post("/api/volumes/create", json={"name": "data", "node": home.name}).raise_for_status()
        deploy(cluster, home.number, spec)
        client.put(path, content=b"old").raise_for_status()
        fault = Faults(cluster).isolate(home.number)
        time.sleep(5)
        refused = client.put(path, content=b"new")
        assert (refused.status_code, "Retry-After" in refused.headers) == (503, True), refused.text
        assert client.get(path).content == b"old"
        fault.heal()
        catch_up(cluster)
        client.put(path, content=b"new").raise_for_status()
    assert VOLUME_ERRORS.encode_error(VolumeNotRecorded()).error == VolumeUnreachable.code, "also from another node"
