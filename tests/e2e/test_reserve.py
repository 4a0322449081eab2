"""Tests that containers without limits cannot exhaust the memory and process ids of the daemon and the engine.

The host itself has hard limits, so the hogs cannot harm this machine even if the reserve fails.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from runtime.engine.cgroups import Cgroups
from runtime.engine.system_reserve import GROUP
from tests.e2e.lab_cluster import LabCluster
from tests.lab.engines import RELEASES
from tests.lab.lab import Lab
from tests.support.cluster import PROGRAM
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]
HOST_BYTES, HOST_PIDS = 1 << 30, 1000
HOG = ["dd", "if=/dev/zero", "of=/dev/null", "bs=2000M", "count=1"]
FLOOD = ["sh", "-c", "(for i in $(seq 1200); do sleep 600 & done; wait) & exec sleep 600"]
"""The loop ends when a fork fails; the container and its processes stay."""


class ProcessCluster(LabCluster):
    """Its daemons run commands on their hosts, without containers."""

    def make_node(self, number: int, address: str, argv: Any) -> Any:
        return super().make_node(number, address, [*argv, "--runtime", "process"])


@pytest.fixture(params=["docker", *(pytest.param(name, marks=pytest.mark.soak) for name in ("process", "podman-4"))])
def small_node(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[LabCluster]:
    """One node on a host with `HOST_BYTES` and `HOST_PIDS`."""
    kind = request.param
    with Lab(1, engines=kind != "process", release=RELEASES.get(kind)) as lab:
        cgroups, host = Cgroups(), f"{lab.place.prefix}/{lab.host(1).name}"
        cgroups.write_limit("memory", host, HOST_BYTES)
        cgroups.write_limit("pids", host, HOST_PIDS)
        with (ProcessCluster if kind == "process" else LabCluster)(lab, data_dir=tmp_path) as cluster:
            yield cluster


def read_number(cluster: LabCluster, file: str) -> int:
    """The number in a file of the containers' common cgroup, such as `pids.current`."""
    group = f"{cluster.lab.place.prefix}/{cluster.lab.host(1).name}/{GROUP}"
    return int((Cgroups().folder(file.partition(".")[0], group) / file).read_text())


def deploy(cluster: LabCluster, name: str, command: list[str], replicas: int) -> None:
    body = {"name": name, "image": "busybox:local", "command": command, "replicas": replicas}
    cluster.post(1, "/deploy", body | {"restart": {"policy": "no"}, "stop_grace_period": "0s"})


def test_resource_hogs_and_floods_harm_neither_the_daemon_nor_the_engine(small_node: LabCluster) -> None:
    node, is_docker = small_node.node(1), not isinstance(small_node, ProcessCluster)
    (bystander,) = small_node.deploy(1, "bystander", 1)

    deploy(small_node, "hog", HOG, 3)

    def killed_hogs() -> list[str]:
        messages = [each["message"] for each in small_node.containers(1, "hog") if each["status"] == "failed"]
        return messages if len(messages) == 3 else []

    messages = wait_until(killed_hogs, 300, "the hogs are killed", poll_s=0.5)
    assert (
        read_number(small_node, "memory.max" if Cgroups().is_unified else "memory.limit_in_bytes") == 0.75 * HOST_BYTES
    )
    # Podman 4 does not report these kills with cgroup v1.
    if not small_node.lab.release.podman:
        assert all(each.startswith("killed: the node ran out of memory for containers") for each in messages), messages
        assert "the node ran out of memory" in small_node.cli(1, "ps", "-a").stdout

    def find_alerts() -> list[str]:
        return [each["message"] for each in small_node.get(1, "/alerts")["alerts"] if each["kind"] == "out-of-memory"]

    (alert,) = wait_until(find_alerts, 60, "the alert about the kills", poll_s=0.5)
    assert alert.startswith(f"the containers of node {node.name} together ran out of memory")

    def processes() -> int:
        return read_number(small_node, "pids.current")

    # One flood leaves room for other containers.
    deploy(small_node, "flood", FLOOD, 1)
    wait_until(lambda: processes() > 0.35 * HOST_PIDS, 300, "the first flood", poll_s=0.5)
    small_node.deploy(1, "late", 1)
    assert processes() < 0.45 * HOST_PIDS

    # Two leave room for the daemon and the engine.
    deploy(small_node, "second-flood", FLOOD, 1)
    wait_until(lambda: processes() > 0.73 * HOST_PIDS, 300, "the second flood", poll_s=0.5)
    assert read_number(small_node, "pids.max") == 0.75 * HOST_PIDS
    if is_docker:
        outside = node.host.docker("run", "--rm", "--network", "none", "busybox:local", "echo", "started")
        assert outside == "started"
    for app in ("flood", "second-flood"):
        small_node.delete(1, f"/apps/{app}")
    wait_until(lambda: processes() < 50, 300, "the floods are stopped", poll_s=0.5)

    (after,) = small_node.containers(1, "bystander")
    assert (after["status"], after["engine_id"], after["restart_count"]) == ("running", bystander["engine_id"], 0)
    assert node.is_running()
    engine = "HIVEMIND_DOCKER_HOST=unix:///run/docker.sock" if is_docker else "HIVEMIND_RUNTIME=process"
    environment = [f"HIVEMIND_DATA_DIR={node.data_dir}", engine]
    found = json.loads(node.host.exec("env", *environment, *PROGRAM, "doctor", "-o", "json", check=False))
    said = [each["text"] for each in found if each["check"] == "reserve"]
    assert said == ["containers may use 768 MiB of memory and 750 processes together"]
