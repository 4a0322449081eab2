"""Tests rollouts of an app whose replicas start slowly and report their readiness."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest

from tests.support.apps import containers, delete, deploy
from tests.support.cluster import Cluster
from tests.support.constant_requests import Requests
from tests.support.engine_api import EngineApi
from tests.support.images import BUSYBOX_IMAGE, busybox_archive
from tests.support.rollouts import ENDED, HOST_PORT, NOT_YET
from tests.support.waiting import wait_until

SERVER = 'mkdir -p w; cd w; (sleep $READY_AFTER_S; echo ok > index.html) & exec busybox httpd -f -p "${PORT:-80}"'
WHY = "readiness_check: GET /: status 404"


@pytest.fixture(params=["process", pytest.param("docker", marks=pytest.mark.docker)])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    host = request.getfixturevalue("docker_host") if request.param == "docker" else None
    if host is not None and not EngineApi(host).has_image(BUSYBOX_IMAGE):
        EngineApi(host).load_image(busybox_archive())
    with Cluster(nodes=2, data_dir=tmp_path, runtime=request.param, docker_host=host) as cluster:
        yield cluster


def _roll_out_update(cluster: Cluster, ready_after_s: str, deadline: str) -> tuple[dict[str, Any], set[str]]:
    """Roll out a new environment. Returns the ended deployment, and all messages about its progress."""
    strategy = {"type": "rolling-update", "max_surge": 1, "monitor": "200ms", "progress_deadline": deadline}
    body = {"app_name": "lazy", "environment": {"READY_AFTER_S": ready_after_s}, "strategy": strategy}
    seen: dict[str, Any] = {}
    messages: set[str] = set()
    with cluster.client(2, timeout_s=30) as client:
        path = f"/api/deployments/{client.post('/api/deployments', json=body).json()['data']['id']}"
        assert client.post(f"{path}/execute").status_code == 200

        def ended() -> bool:
            seen.update(client.get(f"{path}/status").json()["data"])
            messages.add(seen["message"])
            return seen["status"] in ENDED

        wait_until(ended, 60.0, f"the deployment ends; {seen}", poll_s=0.1)
    return seen, messages


@pytest.mark.guarantee
def test_no_request_reaches_an_unready_or_terminating_replica(cluster: Cluster) -> None:
    """Before they are ready and after `pre_stop`, the replicas answer 404, which counts as a failed request."""
    body = {
        "name": "lazy",
        "image": BUSYBOX_IMAGE,
        "replicas": 2,
        "command": ["sh", "-c", SERVER],
        "env": {"READY_AFTER_S": "0"},
        "ports": [{"container_port": 80, "host_port": HOST_PORT}],
        "readiness_check": {"http": {}, "interval": "200ms"},
        "pre_stop": {"command": "rm w/index.html; sleep 0.3"},
    }
    deploy(cluster, 1, body)

    addresses = [f"http://{node.address}:{HOST_PORT}/" for node in cluster.nodes]

    def answers() -> bool:
        return all(httpx2.get(address, trust_env=False).status_code == 200 for address in addresses)

    wait_until(answers, 30.0, "the port answers at every node", errors=NOT_YET)
    with Requests(*addresses) as requests:
        done, _ = _roll_out_update(cluster, "1", "1m")
        assert done["status"] == "completed", done
        failed, messages = _roll_out_update(cluster, "1000", "10s")
        assert failed["status"] == "rolled_back"
        assert failed["message"] == f"0 of 1 new replicas serve, no progress for 10 s: {WHY}"
        assert any(message.endswith(f"new replicas ready; {WHY}") for message in messages), messages
    assert requests.problems == []
    assert requests.answers.total() > 100
    assert {item["restart_count"] for item in containers(cluster, 1, "lazy")} == {0}
    delete(cluster, 1, "lazy")


@pytest.mark.parametrize("cluster", ["process"], indirect=True)
@pytest.mark.guarantee
def test_a_rejected_canary_gets_no_requests_while_its_replacement_starts(cluster: Cluster, tmp_path: Path) -> None:
    """No replica becomes ready once the file `hold` exists, so the rollback lasts until the requests are counted."""
    body = {
        "name": "site",
        "image": BUSYBOX_IMAGE,
        "replicas": 2,
        "command": ["sh", "-c", SERVER.replace("echo ok", f"[ -e {tmp_path}/hold ] || printf $VERSION")],
        "env": {"READY_AFTER_S": "0", "VERSION": "old"},
        "ports": [{"container_port": 80, "host_port": HOST_PORT}],
        "readiness_check": {"http": {}, "interval": "200ms"},
    }
    deploy(cluster, 1, body)
    strategy = {"type": "canary", "percentage": 5, "promotion": "manual"}
    change = {"app_name": "site", "environment": {"READY_AFTER_S": "0", "VERSION": "new"}, "strategy": strategy}
    with cluster.client(1) as client, httpx2.Client(trust_env=False) as visitor:

        def count_new() -> int:
            return sum(visitor.get(f"http://{cluster.node(1).address}:{HOST_PORT}/").text == "new" for _ in range(40))

        path = f"/api/deployments/{client.post('/api/deployments', json=change).json()['data']['id']}"
        first = {each["id"] for each in containers(cluster, 1, app="site")}
        client.post(f"{path}/execute").raise_for_status()
        wait_until(lambda: first - {each["id"] for each in containers(cluster, 1, app="site")}, 60, "the first step")
        wait_until(lambda: count_new() == 2, 30, "a share of 5 %")
        (tmp_path / "hold").touch()
        client.post(f"{path}/rollback").raise_for_status()
        wait_until(lambda: count_new() == 0, 30, "no requests at the canary")
        assert client.get(f"{path}/status").json()["data"]["status"] == "rolling_back"
    delete(cluster, 1, "site")
