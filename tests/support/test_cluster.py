"""The `Cluster` of the integration tests, here with a fake daemon."""

import json
import sys
from collections.abc import Callable
from pathlib import Path

import psutil
import pytest

from tests.support.cluster import Cluster

FAKE = (sys.executable, str(Path(__file__).with_name("fake_hivemind.py")))


@pytest.mark.slow
def test_a_cluster_survives_a_killed_node_and_ends_all_of_its_processes(tmp_path: Path) -> None:
    with Cluster(data_dir=tmp_path, program=FAKE, timeout_s=60) as cluster:
        names = {node.name for node in cluster.nodes}
        assert cluster.ready_nodes(2) == names
        with cluster.client(3) as client:
            assert client.get("/api/health").status_code == 200
        cluster.node(1).kill9()
        assert not cluster.node(1).is_running()
        cluster.node(1).start()
        cluster.wait_ready([1, 2, 3])
        cluster.node(2).sigstop()
        pids = [node.pid for node in cluster.nodes]
        shims = [json.loads((node.data_dir / "ready").read_text())["shim"] for node in cluster.nodes]
        assert all(psutil.pid_exists(shim) for shim in shims)
    assert not any(psutil.pid_exists(pid) for pid in pids + shims)


def test_the_log_of_a_failed_node_is_in_the_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(data_dir=tmp_path, nodes=1, program=FAKE, timeout_s=60)
    monkeypatch.setenv("FAKE_FAILS", cluster.node(1).name)
    with pytest.raises(AssertionError, match="the sky is falling"):
        cluster.start()
    cluster.stop()


@pytest.mark.slow
def test_the_fixture_starts_clusters(cluster: Callable[..., Cluster]) -> None:
    started = cluster(nodes=1, program=FAKE, timeout_s=60)
    assert started.node(1).is_running()
    assert started.node(1).sigterm() == 0
