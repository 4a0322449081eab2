"""Tests a power cut of all hosts, after which only one restarts."""

from typing import Any

import pytest

from consensus.raft.commit_index_file import read_commit_mark
from tests.e2e.lab_cluster import LabCluster
from tests.e2e.reached import count_responses
from tests.e2e.test_load_balancing import count_responses_to
from tests.support.leaders import catch_up, wait_all_voting
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak]

SERVE_HOSTNAME = ["httpd", "-f", "-p", "8080", "-h", "/etc"]


@pytest.fixture(scope="module")
def cluster_options() -> tuple[str, ...]:
    return ("--offline-start-after", "5s")


def on_each_node(cluster: LabCluster, name: str, **fields: Any) -> list[dict[str, Any]]:
    body = {"name": name, "image": "busybox:local", "mode": "global", "command": ["sleep", "3600"]}
    cluster.post(2, "/deploy", {**body, "stop_grace_period": "200ms", **fields})
    return cluster.wait_running(2, name, 3)


def test_a_single_host_serves_with_its_own_replicas(cluster: LabCluster) -> None:
    wait_all_voting(cluster)
    ports = [{"container_port": 8080, "service_port": 80, "host_port": 8088}]
    # These take the first addresses and do not start without a leader, so the others get new addresses then.
    for name in ("single-1", "single-2"):
        on_each_node(cluster, name, keep_lost=True)
    web, clients = on_each_node(cluster, "web", command=SERVE_HOSTNAME, ports=ports), on_each_node(cluster, "client")
    alone = cluster.node(2)
    (own,), (client,) = ([each for each in listed if each["node_id"] == alone.name] for listed in (web, clients))
    catch_up(cluster)
    with cluster.client(2) as api:
        index = int(api.get("/api/apps").headers["X-Hivemind-Index"])
    wait_until(lambda: read_commit_mark(alone.data_dir / "raft")[0] >= index, 30, "the commit mark")
    for number in (2, 1, 3):
        cluster.node(number).host.kill_host()

    cluster.restart_host(2)

    def running(app: str) -> str | None:
        return next((each["Id"] for each in alone.inspect_all(app=app) if each["State"]["Running"]), None)

    wait_until(lambda: running("web") and running("client"), 120, "the containers of the lone host")
    name, client = str(running("web"))[:12], {**client, "engine_id": running("client")}
    (network,) = alone.inspect(name)["NetworkSettings"]["Networks"].values()
    assert network["IPAddress"] != own["ip_address"]

    def all_answered() -> bool:
        assert count_responses(alone.address, 8088, 9) == {name: 9}, "the published port"
        assert count_responses_to(cluster, client, "web", 80, 9) == {name: 9}, "the service's name"
        return True

    wait_until(all_answered, 60, "answers of the own replica alone", errors=(AssertionError,))

    for number in (1, 3):
        cluster.restart_host(number)
    cluster.wait_ready(cluster.numbers)
    cluster.wait_engines_agree(2, "web", 3)
    wait_until(lambda: len(count_responses(alone.address, 8088, 9)) == 3, 60, "answers of all replicas")
