"""Tests container exits that Docker misses while containerd is down."""

import os
import signal
from collections.abc import Iterator
from typing import Any

import pytest

from runtime.engine.docker.missed_exits import EXIT_CODE_LOST
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab
WAIT_S = 120


@pytest.fixture(scope="module")
def single_node_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LabCluster]:
    with Lab(1) as lab, LabCluster(lab, data_dir=tmp_path_factory.mktemp("containerd")) as cluster:
        yield cluster


@pytest.mark.parametrize("daemon", ["running", pytest.param("stopped", marks=pytest.mark.soak)])
def test_an_exit_that_docker_has_missed_is_shown_and_follows_the_restart_policy(
    single_node_cluster: LabCluster, daemon: str
) -> None:
    node = single_node_cluster.node(1)
    policies = {"crashed": "on-failure", "ended": "no", "spared": "no"}
    for name, policy in policies.items():
        single_node_cluster.deploy(1, f"{name}-{daemon}", 1, restart={"policy": policy}, stop_grace_period="1s")

    def read(name: str) -> dict[str, Any]:
        (container,) = single_node_cluster.containers(1, f"{name}-{daemon}")
        return container

    def read_pid(name: str) -> int:
        return node.host.engine.call("GET", f"/containers/{engine_ids[name]}/json")["State"]["Pid"]

    def is_unavailable() -> bool:
        return "engine_unavailable" in str(single_node_cluster.get(1, f"/nodes/{node.name}")["conditions"])

    engine_ids = {name: read(name)["engine_id"] for name in policies}
    pids = {name: read_pid(name) for name in policies}
    if daemon == "stopped":
        assert node.sigterm() == 0
    for pid in node.host.pids("containerd"):
        os.kill(pid, signal.SIGKILL)
    wait_until(lambda: not node.host.pids("containerd"), WAIT_S, "the end of containerd")
    node.host.exec("sh", "-c", f"kill -KILL {pids['crashed']} {pids['ended']}")
    if daemon == "stopped":
        node.start()

    wait_until(is_unavailable, WAIT_S, "the node's condition", errors=NOT_YET)
    assert single_node_cluster.get(1, "/health")["status"] != "healthy"
    node.host.start_engine()

    wait_until(lambda: read("ended")["status"] == "failed", WAIT_S, lambda: str(read("ended")))
    # Old versions of containerd keep the exit code.
    assert read("ended")["message"].startswith((EXIT_CODE_LOST, "exited with code 137"))
    wait_until(lambda: read_pid("crashed") not in (0, pids["crashed"]), WAIT_S, lambda: str(read("crashed")))
    wait_until(lambda: read("crashed")["status"] == "running", WAIT_S, lambda: str(read("crashed")))
    assert (read("crashed")["engine_id"], read("crashed")["restart_count"]) == (engine_ids["crashed"], 1)
    assert (read_pid("spared"), read("spared")["status"], is_unavailable()) == (pids["spared"], "running", False)
    for name in policies:
        single_node_cluster.delete(1, f"/apps/{name}-{daemon}")
    for name in policies:
        single_node_cluster.wait_no_containers(f"{name}-{daemon}")
