"""Repeated rollouts, on real daemons or simulated ones."""

import random
import time
from typing import Any

import httpx2

from tests.support.apps import containers, delete, deploy
from tests.support.cluster import Cluster
from tests.support.leaders import leader, wait_all_voting
from tests.support.waiting import wait_until

HOST_PORT = 18471
ENDED = ("completed", "rolled_back", "failed")
NOT_YET = (httpx2.TransportError,)
STRATEGIES: list[dict[str, Any]] = [
    {"type": "rolling-update", "max_surge": 1, "monitor": "500ms"},
    {"type": "blue-green", "keep_old": "1s"},
]
HOOKS = {"pre": {"command": "sleep 0.3", "retries": 2}, "post": {"command": "sleep 0.3", "retries": 2}}
KILLED: list[dict[str, Any]] = [
    *STRATEGIES,
    {"type": "rolling-update", "max_surge": 1, "monitor": "500ms", "hooks": HOOKS},
    {"type": "canary", "steps": [34, 67], "interval": "300ms", "hooks": HOOKS},
    {"type": "blue-green", "keep_old": "1s", "hooks": HOOKS},
]


def make_app(name: str, **more: Any) -> dict[str, Any]:
    return {"name": name, "image": "hivemind/whoami", "replicas": 3, "ports": [{"container_port": 80}], **more}


def start_rollout(cluster: Cluster, number: int, app: str, tag: str, strategy: dict[str, Any]) -> str:
    body = {"app_name": app, "environment": {"TAG": tag}, "strategy": strategy}
    with cluster.client(number, timeout_s=30) as client:
        answer = client.post("/api/deployments", json=body)
        assert answer.status_code == 201, answer.text
        deployment_id = str(answer.json()["data"]["id"])
        answer = client.post(f"/api/deployments/{deployment_id}/execute")
        assert answer.status_code == 200, answer.text
    return deployment_id


def wait_ended(cluster: Cluster, number: int, deployment_id: str, timeout_s: float = 120.0) -> str:
    seen: dict[str, Any] = {}

    def ended() -> bool:
        with cluster.client(number, timeout_s=30) as client:
            answer = client.get(f"/api/deployments/{deployment_id}/status")
            seen.update(answer.json()["data"] if answer.status_code == 200 else {})
        return seen.get("status") in ENDED

    wait_until(ended, timeout_s, f"{deployment_id} ends; {seen}", errors=NOT_YET, poll_s=0.5)
    return str(seen["status"])


def list_tags(cluster: Cluster, number: int, app: str) -> set[str]:
    tags = set()
    with cluster.client(number, timeout_s=30) as client:
        for item in containers(cluster, number, app):
            answer = client.get(f"/api/containers/{item['id']}")
            if answer.status_code == 200 and item["status"] == "running":
                tags.add(answer.json()["data"]["environment"].get("TAG", ""))
    return tags


def publish_app(cluster: Cluster, name: str) -> list[str]:
    """Deploy an app with a published port, and return its URLs when it answers at all nodes."""
    deploy(cluster, 1, make_app(name, ports=[{"container_port": 80, "host_port": HOST_PORT}]))
    urls = [f"http://{node.address}:{HOST_PORT}/" for node in cluster.nodes]

    def answers() -> bool:
        return all(httpx2.get(url, trust_env=False, verify=False).status_code == 200 for url in urls)

    wait_until(answers, 30.0, "the port answers at every node", errors=NOT_YET)
    return urls


def roll_out(cluster: Cluster, app: str, count: int) -> None:
    """Complete `count` rollouts, with alternating strategies."""
    for turn in range(count):
        deployment_id = start_rollout(cluster, 1 + turn % 3, app, str(turn), STRATEGIES[turn % len(STRATEGIES)])
        assert (status := wait_ended(cluster, 1, deployment_id)) == "completed", status


def kill_leaders(cluster: Cluster, kills: int) -> list[str]:
    """Kill the leader during each of `kills` rollouts, wait for a single version, and return how the rollouts ended."""
    deploy(cluster, 1, make_app("killed"))
    ends: list[str] = []
    for seed in range(kills):
        rng = random.Random(seed)
        wait_all_voting(cluster)
        chief = leader(cluster)
        other = next(node.number for node in cluster.nodes if node is not chief)
        strategy = KILLED[seed % len(KILLED)]
        deployment_id = start_rollout(cluster, other, "killed", f"k{seed}", strategy)
        time.sleep(rng.uniform(0.0, 2.5))
        chief.kill9()
        ends.append(wait_ended(cluster, other, deployment_id))
        chief.start()
        wait_all_voting(cluster)

        def one_version(other: int = other) -> bool:
            shown = containers(cluster, other, "killed")
            whole = len(shown) == 3 and all(item["status"] == "running" for item in shown)
            return whole and len(list_tags(cluster, other, "killed")) == 1

        wait_until(one_version, 60.0, f"seed {seed}: one version, three replicas", errors=NOT_YET, poll_s=0.3)
    delete(cluster, 1, "killed")
    return ends
