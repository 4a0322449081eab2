"""Tests that an unexpected error in one daemon component stops neither the daemon nor the other components."""

import re

import httpx2
import pytest

from tests.support.addresses import free_port
from tests.support.apps import NOT_YET, Sleeper, containers, delete, deploy, wait_running
from tests.support.cluster import Cluster
from tests.support.failing_parts import PROGRAM, count_runs, fail_each_component
from tests.support.waiting import wait_until


@pytest.fixture
def cluster(tmp_path):
    with Cluster(data_dir=tmp_path, nodes=1, options=["--preset", "local"], program=PROGRAM) as cluster:
        yield cluster


def read_api(cluster, path):
    with cluster.client(1, timeout_s=30) as client:
        return client.get(f"/api{path}").json()["data"]


def deploy_published_server(cluster, name):
    """Deploy a web server, and return a check of its published port."""
    port = free_port()
    ports = [{"container_port": 80, "host_port": port}]
    deploy(cluster, 1, {"name": name, "image": "hivemind/whoami", "replicas": 1, "ports": ports})
    url = f"http://{cluster.node(1).address}:{port}/"
    return lambda: httpx2.get(url, trust_env=False, verify=False).status_code == 200


def test_each_component_reports_its_error_and_recovers(cluster):
    node, old_answers = cluster.node(1), deploy_published_server(cluster, "old")
    before = [(each["id"], each["restart_count"]) for each in containers(cluster, 1, "old")]

    parts = fail_each_component(cluster, 1, node.data_dir)

    assert {"agent", "api", "orchestrator", "failure-reports", "log-export", "node-pools"} <= set(parts)
    assert all(re.fullmatch("[a-z-]+", part) for part in parts)
    assert node.log.read_text().count("KeyError: 'a secret") == len(parts), "each traceback is logged once"
    assert [(each["id"], each["restart_count"]) for each in containers(cluster, 1, "old")] == before
    for answers in (old_answers, deploy_published_server(cluster, "new")):
        wait_until(answers, 60, "the published port answers", errors=NOT_YET)
    assert node.sigterm() == 0


def test_a_component_that_fails_at_each_start_is_shown_while_the_others_work(cluster):
    node = cluster.node(1)
    assert node.sigterm() == 0
    (node.data_dir / "parts/broken").write_text("log-export")
    node.start()
    cluster.wait_ready([1])
    deploy(cluster, 1, Sleeper("bystander").body(1))

    health = read_api(cluster, "/health")
    assert (health["status"], health["failing_parts"]) == ("degraded", [{"node_id": node.name, "part": "log-export"}])
    with cluster.client(1) as client:
        metrics = client.get("/api/metrics").text
    assert 'hivemind_part_failing{part="log-export"} 1.0' in metrics
    assert 'hivemind_part_failing{part="agent"} 0.0' in metrics
    assert re.search(rf"{node.name} +log-export", cluster.cli(1, "status").stdout)

    (node.data_dir / "parts/broken").unlink()
    wait_until(lambda: read_api(cluster, "/health")["status"] == "healthy", 60, "the part has recovered")


def test_safe_mode_serves_the_api_and_leaves_containers_alone(cluster):
    node, kept, bad = cluster.node(1), Sleeper("kept"), Sleeper("bad")
    for app in (kept, bad):
        deploy(cluster, 1, app.body(1))
    processes, before = kept.processes(), count_runs(node.data_dir)
    assert node.sigterm() == 0
    node.argv.append("--safe-mode")
    node.start()
    cluster.wait_ready([1])

    started = {part for part, runs in count_runs(node.data_dir).items() if runs > before[part]}
    assert "api" in started
    assert not started & {"agent", "orchestrator", "proxy", "log-export", "notifications", "published-ports"}
    assert read_api(cluster, "/health")["failing_parts"] == [{"node_id": node.name, "part": "safe-mode"}]
    wait_until(lambda: "runs in safe mode" in str(read_api(cluster, "/alerts")), 60, "the alert")
    delete(cluster, 1, "bad")
    assert node.sigterm() == 0
    assert bad.processes()

    node.argv.remove("--safe-mode")
    node.start()
    wait_until(lambda: not bad.processes(), 60, "the deleted app has ended")
    wait_running(cluster, 1, "kept", 1)
    assert kept.processes() == processes
    wait_until(lambda: not read_api(cluster, "/health")["alerts"]["critical"], 60, "the alert is resolved")
