"""Tests secrets from the API to the container on both engines: rotation, rollback, restarts, and absence of leaks."""

import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest

from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.labels import NODE
from tests.support.apps import NOT_YET, containers, deploy
from tests.support.cluster import Cluster
from tests.support.constant_requests import Requests
from tests.support.engine_api import EngineApi
from tests.support.processes import end_processes_of
from tests.support.waiting import wait_until

pytestmark = pytest.mark.needs("root")

VALUE = "correct-horse-battery-staple"
SERVE = 'mkdir -p w; cp run/secrets/greeting w/index.html; cd w; exec busybox httpd -f -p "${PORT:-8000}"'


@pytest.fixture(params=["process", pytest.param("docker", marks=pytest.mark.docker)])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    host = request.getfixturevalue("docker_host") if request.param == "docker" else None
    with Cluster(nodes=1, data_dir=tmp_path, runtime=request.param, docker_host=host) as cluster:
        yield cluster


def call_api(cluster: Cluster, method: str, path: str, **body: Any) -> Any:
    with cluster.client(1, timeout_s=30) as client:
        answer = client.request(method, f"/api{path}", json=body or None)
        assert answer.status_code < 300, answer.text
        return answer.json()["data"]


def test_secret_rotation_and_rollback_lose_no_request(cluster: Cluster) -> None:
    port = 8080
    call_api(cluster, "POST", "/security/secrets/create", name="greeting", value="one")
    body = {
        "name": "web",
        "image": "busybox:local",
        "command": ["/bin/sh", "-c", SERVE],
        "replicas": 2,
        "ports": [{"container_port": 8000, "host_port": port}],
        "health_check": {"tcp": {}, "interval": "1s"},
        "secrets": [{"name": "greeting"}],
        "stop_grace_period": "1s",
    }
    deploy(cluster, 1, body)
    url = f"http://{cluster.node(1).address}:{port}/index.html"
    wait_until(lambda: httpx2.get(url, trust_env=False).text == "one", 30, "the app", errors=(httpx2.HTTPError,))

    with Requests(url) as requests:
        call_api(cluster, "PUT", "/security/secrets/greeting", value="two")
        wait_until(lambda: _is_rolled_out(cluster, requests, 1, "two"), 60, "the second version")
        call_api(cluster, "POST", "/apps/web/rollback")
        wait_until(lambda: _is_rolled_out(cluster, requests, 2, "one"), 60, "the first version")
    assert requests.problems == []
    (newest, first) = call_api(cluster, "GET", "/deployments")["deployments"]
    assert call_api(cluster, "GET", f"/deployments/{first['id']}")["reason"] == "secret greeting has version 2"
    assert "pinned" not in str(call_api(cluster, "GET", "/apps/web"))
    assert newest["status"] == "completed"


def _is_rolled_out(cluster: Cluster, requests: Requests, deployments: int, text: str) -> bool:
    """Whether so many deployments have completed, and all requests get this answer."""
    found = call_api(cluster, "GET", "/deployments")["deployments"]
    if [one["status"] for one in found] != ["completed"] * deployments:
        return False
    requests.answers.clear()
    time.sleep(0.3)
    return list(requests.answers) == [text]


def test_secret_values_are_never_on_disk_and_survive_a_reboot(cluster: Cluster) -> None:
    """The restart: daemon and containers are killed, and what was in memory is gone."""
    for name, value in (("password", VALUE), ("token", VALUE[::-1])):
        call_api(cluster, "POST", "/security/secrets/create", name=name, value=value)
    is_docker = cluster.docker_host is not None
    body = {
        "name": "db",
        "image": "busybox:local",
        "command": ["/bin/sh", "-c", "test -s run/secrets/password && exec sleep 1000"],
        "replicas": 1,
        "secrets": [{"name": "password", "mode": "0400"}, {"name": "token", "env": "TOKEN"}],
        "stop_grace_period": "1s",
    }
    deploy(cluster, 1, body)
    assert run_in_container(cluster, "cat run/secrets/password; echo $TOKEN") == f"{VALUE}{VALUE[::-1]}\n"
    disks = [cluster.data_dir]
    if is_docker:
        disks.append(Path(str(cluster.docker_host).removeprefix("unix://")).parent)
    assert find_leaks(VALUE, *disks) == []
    # A variable is where it was asked for. Docker also stores it on its disk, and a deploy warns of that.
    stored = [path for path in find_leaks(VALUE[::-1], *disks) if not path.startswith("/proc/")]
    assert bool(stored) is is_docker

    cluster.node(1).kill9()
    if cluster.docker_host is not None:
        engine = EngineApi(cluster.docker_host)
        for container in engine.containers({NODE: cluster.node(1).name}):
            engine.call("POST", f"/containers/{container}/kill")
    else:
        end_processes_of(cluster.data_dir)
    (memory,) = Path("/run/hivemind").glob(f"*-{cluster.node(1).name}")
    MemoryFolder(memory).remove()
    cluster.node(1).start()
    cluster.wait_ready([1])
    wait_until(lambda: containers(cluster, 1, "db")[0]["restart_count"] == 1, 60, "the restart", errors=NOT_YET)
    wait_until(lambda: containers(cluster, 1, "db")[0]["status"] == "running", 60, "the container")
    assert run_in_container(cluster, "cat run/secrets/password; echo $TOKEN") == f"{VALUE}{VALUE[::-1]}\n"
    assert find_leaks(VALUE, *disks) == []
    for path in ("/apps/db", "/apps/db/history", "/containers", "/deployments", "/security/secrets", "/audit"):
        answer = str(call_api(cluster, "GET", path))
        assert VALUE not in answer
        assert VALUE[::-1] not in answer
    call_api(cluster, "DELETE", "/apps/db")
    wait_until(lambda: not memory.exists(), 60, "the end of the files")
    call_api(cluster, "DELETE", "/security/secrets/password")


def run_in_container(cluster: Cluster, script: str) -> str:
    """The output of a script in the container of `db`."""
    container = containers(cluster, 1, "db")[0]["id"]
    done = cluster.cli(1, "container", "exec", container, "--", "sh", "-c", script)
    assert done.returncode == 0, done.stderr
    return done.stdout


def find_leaks(text: str, *folders: Path) -> list[str]:
    """The files below `folders`, and the command lines and environments of this machine, that contain `text`."""
    search = ["grep", "-rlF", "--devices=skip", "--exclude-dir=proc", "--exclude-dir=sys", "--", text]
    files = subprocess.run([*search, *folders], capture_output=True, text=True, check=False).stdout.splitlines()
    processes = [path for name in ("cmdline", "environ") for path in Path("/proc").glob(f"[0-9]*/{name}")]
    return [*files, *(str(path) for path in processes if text in _read_file_if_possible(path))]


def _read_file_if_possible(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""  # The process has ended.
