"""Tests network isolation and user permissions for tenants of each isolation level, on three hosts.

Builds and quotas are checked here, too, because both need engines.
"""

import io
import json
import re
import subprocess
import tarfile
from typing import Any

import httpx2
import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.e2e.reach_table import containers_by_app, execute, wait_for_table
from tests.e2e.reached import SERVE_HOSTNAME, STALL, count_responses
from tests.support.constant_requests import Requests
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

PORT = 18097
LEVELS = {"red": "soft", "blue": "network_only", "green": "hard"}
REACHED = {
    "open": {"open", "red/web"},
    "red/web": {"open", "red/web"},
    "blue/web": {"blue/web", "blue/api"},
    "blue/api": {"blue/web", "blue/api"},
    "green/web": {"green/web"},
}
PORTS = {app: PORT + number for number, app in enumerate(REACHED)}
PASSWORD = "correct horse"
ASK_ALL = (
    "set -- {places}; while [ $# -gt 0 ]; do"
    r" (printf 'GET /hostname HTTP/1.0\r\n\r\n' | nc -w 5 ${{1%:*}} ${{1#*:}} | grep -q '200 OK' && echo yes: $1) &"
    " shift; done; wait"
)
"""Prints those of the places, each `address:port`, where a server answers."""


def test_tenants_are_isolated_according_to_their_levels(cluster: LabCluster) -> None:
    own_node = cluster.node(3).name
    for name, level in LEVELS.items():
        cluster.post(1, "/tenants", {"name": name, "namespaces": [name], "isolation_level": level})
        cluster.post(
            1, f"/tenants/{name}/members", {"username": f"{name}-user", "password": PASSWORD, "role": "operator"}
        )
    labels = {"labels": {"hivemind.tenant": "green"}}
    with cluster.client(1) as client:
        assert client.put(f"/api/nodes/{own_node}/labels", json=labels).status_code == 200
    for app, port in PORTS.items():
        cluster.deploy(1, app, 1, command=[*SERVE_HOSTNAME], ports=[{"container_port": 80, "host_port": port}])

    wait_for_table(cluster, REACHED)
    containers = containers_by_app(cluster)
    assert [app for app, container in containers.items() if container["node_id"] == own_node] == ["green/web"]
    _published_ports_are_open(cluster, containers)
    _builds_reach_no_isolated_tenant(cluster, containers)
    for name in LEVELS:
        token = _check_visibility(cluster, name, containers)
        _executes_only_in(cluster, name, token, containers)


def _published_ports_are_open(cluster: LabCluster, containers: dict[str, dict[str, Any]]) -> None:
    """For clients outside of the cluster, and for the containers of all tenants."""
    address = cluster.node(2).address
    for port in PORTS.values():
        wait_until(lambda port=port: count_responses(address, port, 1).total() == 1, 60, f"an answer at port {port}")
    places = " ".join(f"{address}:{port}" for port in PORTS.values())
    for app, container in containers.items():

        def all_answer(container: dict[str, Any] = container) -> bool:
            return _parse_reached_addresses(execute(cluster, container, ASK_ALL.format(places=places))) == set(
                places.split()
            )

        wait_until(all_answer, 60, f"answers of all published ports to {app}")


def _parse_reached_addresses(output: str) -> set[str]:
    return set(re.findall(r"yes: ([0-9.:]+)", output))


def _builds_reach_no_isolated_tenant(cluster: LabCluster, containers: dict[str, dict[str, Any]]) -> None:
    """The steps of a build run in the engine's own network, which Docker masquerades."""
    for number in cluster.numbers:
        subnet = f"172.30.{number}.0/24"
        rule = ("-t", "nat", "-A", "POSTROUTING", "-s", subnet, "!", "-o", "docker0", "-j", "MASQUERADE")
        cluster.node(number).host.exec("iptables", *rule)
    virtual = {row["namespace"]: row["virtual_ip"] for row in cluster.get(1, "/services", limit=1000)["services"]}
    places = {f"{container['ip_address']}:80": app for app, container in containers.items()}
    places |= {f"{address}:80": f"{namespace}, virtual" for namespace, address in virtual.items()}
    places[f"{cluster.node(2).address}:{PORTS['green/web']}"] = "green, published"
    data = f"FROM busybox:local\nRUN {ASK_ALL.format(places=' '.join(places))}\n".encode()
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        entry = tarfile.TarInfo("Dockerfile")
        entry.size = len(data)
        tar.addfile(entry, io.BytesIO(data))
    reached = set()
    for number in (1, 2):
        with cluster.client(number, timeout_s=60) as client:
            answer = client.post("/api/images/build?image=probe", content=archive.getvalue())
        events = [json.loads(line) for line in answer.text.splitlines()]
        assert events[-1].get("digest"), answer.text
        reached |= {places[place] for event in events for place in _parse_reached_addresses(event.get("log", ""))}
    assert reached == {"open", "red/web", "default, virtual", "red, virtual", "green, published"}


def _check_visibility(cluster: LabCluster, tenant: str, containers: dict[str, dict[str, Any]]) -> str:
    """Checks lists, GraphQL, logs, events, files and counts as a member of `tenant`. Returns the member's token."""
    with cluster.client(2) as client:
        client.auth = None
        body = {"username": f"{tenant}-user", "password": PASSWORD}
        token = str(client.post("/api/auth/login", json=body).json()["data"]["token"])
        client.headers["Authorization"] = f"Bearer {token}"
        own = {app for app in containers if app.startswith(f"{tenant}/")}
        listed = client.get("/api/containers").json()["data"]["containers"]
        assert {container["id"] for container in listed} == {containers[app]["id"] for app in own}
        query = {"query": "{ containers { id } tenants { id } }"}
        answer = client.post("/api/graphql", json=query).json()["data"]
        assert {each["id"] for each in answer["containers"]} == {containers[app]["id"] for app in own}
        assert [each["id"] for each in answer["tenants"]] == [tenant]
        assert [each["id"] for each in client.get("/api/tenants").json()["data"]["tenants"]] == [tenant]
        for app, container in containers.items():
            status = client.get(f"/api/containers/{container['id']}/logs").status_code
            assert (status == 200) is (app in own), (app, status)
            # Files need the same permission as commands in the container.
            files = client.get(f"/api/containers/{container['id']}/files", params={"path": "/etc/hostname"})
            assert (files.status_code == 200) is (app in own), (app, files.status_code)
        events = client.get("/api/events", params={"limit": 1000}).text
        assert {app for app, container in containers.items() if container["id"] in events} == own
        health = client.get("/api/health").json()["data"]
        assert health["components"]["containers"]["total"] == len(own), health
    return token


def _executes_only_in(cluster: LabCluster, tenant: str, token: str, containers: dict[str, dict[str, Any]]) -> None:
    """Checks commands in containers over a WebSocket, plain HTTP and the command line."""
    plain = {"Authorization": f"Bearer {token}"}
    upgrade = {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
        "Sec-WebSocket-Version": "13",
    }

    def typed(container: dict[str, Any]) -> subprocess.CompletedProcess[str]:
        return cluster.cli(2, "exec", "--token", token, container["id"], "hostname")

    others = []
    for app, container in containers.items():
        url = f"{cluster.node(1).url}/api/containers/{container['id']}/exec?command=hostname"
        assert httpx2.get(url, headers=plain).status_code == 404, "commands need a WebSocket"
        if app.startswith(f"{tenant}/"):
            done = typed(container)
            assert done.stdout.strip() == container["engine_id"][:12], done
        else:
            assert httpx2.get(url, headers={**plain, **upgrade}).status_code == 404
            others.append(container)
    refused = typed(others[0])
    assert (refused.returncode, refused.stdout) == (6, ""), refused
    assert f"there is no container '{others[0]['id']}'" in refused.stderr


def test_a_full_quota_stops_growth_but_no_update(cluster: LabCluster) -> None:
    quotas = {"max_containers": 3, "cpu_limit": 0.3}
    cluster.post(1, "/tenants", {"name": "red", "namespaces": ["red"], "resource_quotas": quotas})
    serve = "mkdir /www; echo $WORD > /www/index.html; exec httpd -f -p 80 -h /www"
    fields = {
        "command": ["sh", "-c", serve],
        "ports": [{"container_port": 80, "host_port": PORT}],
        "env": {"WORD": "one"},
        "health_check": {"tcp": {}, "interval": "1s"},
        "drain_timeout": STALL,
    }
    cluster.deploy(1, "red/web", 3, **fields)

    def typed(*arguments: str) -> tuple[int, str]:
        done = cluster.cli(2, *arguments, "-n", "red")
        return done.returncode, done.stdout + done.stderr

    def running() -> set[str]:
        return {each["id"] for each in cluster.wait_running(1, "red/web", 3)}

    def engine_ids() -> set[str]:
        return {each["engine_id"] for each in cluster.containers(1, "red/web")}

    url = f"http://{cluster.node(1).address}:{PORT}/"
    wait_until(lambda: httpx2.get(url).text == "one\n", 60, "the app", errors=(httpx2.HTTPError,))
    with Requests(url) as requests:
        code, output = typed("app", "update", "web", "--env", "WORD=two")
        assert code == 0, output
        wait_until(lambda: requests.answers["two\n"] > 20, 60, "answers of the new version")
    assert requests.problems == []
    updated = running()

    code, output = typed("deployment", "create", "web", "--env", "WORD=three", "--strategy", "blue-green", "--execute")
    assert (code, "containers: 3 of 3 in use, 3 more needed" in output) == (7, True), output
    code, output = typed("app", "scale", "web", "4")
    assert (code, "containers: 3 of 3 in use, 1 more needed" in output) == (7, True), output
    assert running() == updated

    with cluster.client(1) as client:
        assert client.put("/api/tenants/red/quotas", json={"max_containers": 1}).status_code == 200
    # A lost container is replaced, although the tenant uses more than it may.
    victim = cluster.containers(1, "red/web")[0]
    cluster.node(cluster.number_of(victim["node_id"])).host.docker("rm", "--force", victim["engine_id"])
    wait_until(lambda: victim["engine_id"] not in engine_ids(), 60, "another container in its place")
    running()
    code, output = typed("app", "update", "web", "--env", "WORD=four")
    assert code == 0, output
    code, output = typed("app", "scale", "web", "2")
    assert code == 0, output
