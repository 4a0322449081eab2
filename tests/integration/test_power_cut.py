"""Tests one of three machines restarting alone after a power cut."""

import os
import re
import signal
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from consensus.raft.commit_index_file import read_commit_mark
from tests.support.apps import Sleeper, deploy, wait_running
from tests.support.cluster import Cluster
from tests.support.leaders import NOT_YET, catch_up, wait_all_voting
from tests.support.waiting import wait_until

OPTIONS = ("--offline-start-after", "1s", "--leader-wait", "1s")
SMALL_LOG = (sys.executable, "-m", "tests.support.small_log_daemon")


def cut_power(cluster: Cluster, *apps: Sleeper) -> None:
    """Kills the daemons, then the replicas with their shims."""
    for node in cluster.nodes:
        node.sigstop()
    for node in cluster.nodes:
        node.kill9()
    for pid in [pid for app in apps for pid in app.processes()]:
        shim = psutil.Process(pid).ppid()
        for victim in (shim, pid):
            with suppress(ProcessLookupError):
                os.kill(victim, signal.SIGKILL)
    wait_until(lambda: not any(app.processes() for app in apps), 30, "the replicas have ended")


@pytest.mark.parametrize("with_snapshot", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_a_node_starts_its_replicas_without_a_quorum_after_a_power_cut(tmp_path: Path, with_snapshot: bool) -> None:
    """The apps are deployed after the snapshot, so only the log has them."""
    web, single = Sleeper("web"), Sleeper("single")
    with Cluster(data_dir=tmp_path, options=OPTIONS, **({"program": SMALL_LOG} if with_snapshot else {})) as cluster:
        wait_all_voting(cluster)
        alone = cluster.node(2)
        with cluster.client(2) as client:
            while with_snapshot and not (alone.data_dir / "raft/snapshot").exists():
                client.put("/api/config/scheduler.random_seed", json={"value": 1}).raise_for_status()
        for app in (web, single):
            deploy(cluster, 2, app.body(1, mode="global", keep_lost=app is single), running=False)
            wait_running(cluster, 2, app.name, 3)
        catch_up(cluster)
        with cluster.client(2) as client:
            index = int(client.get("/api/apps").headers["X-Hivemind-Index"])
        wait_until(lambda: read_commit_mark(alone.data_dir / "raft")[0] >= index, 30, "the commit mark")
        assert (alone.data_dir / "raft/snapshot").exists() == with_snapshot
        cut_power(cluster, web, single)

        alone.start()
        started = wait_until(web.processes, 60, "the replica of the lone node")
        with cluster.client(2) as client:
            health = wait_until(lambda: client.get("/api/health").json()["data"], 60, "the API", errors=NOT_YET)
        assert (health["status"], health["stale"]) == ("unhealthy", True)
        assert health["components"]["nodes"] == {"status": "degraded", "total": 3, "healthy": 1, "unhealthy": 2}
        shown = cluster.cli(2, "status").stdout
        assert re.search(r"alerts\W+unknown without a leader", shown), shown
        assert re.search(r"containers +unknown +6\D*\n", shown), shown
        assert (len(web.processes()), single.processes()) == (1, {})

        for node in (cluster.node(1), cluster.node(3)):
            node.start()
        wait_all_voting(cluster)
        wait_until(lambda: len(web.processes()) == len(single.processes()) == 3, 60, "all replicas")
        wait_running(cluster, 2, "web", 3)
        assert started.items() <= web.processes().items()
