"""Tests that no row is lost when a volume's machine dies, returns, loses its disk or is replaced, on three engines.

The app's rows are the lines of a file. The tests change the cluster's members, so each has a cluster of its own.
"""

import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from runtime import labels
from tests.e2e.clusters import Clusters
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(1200)]

DOCKER = "/var/lib/docker"


class Shop:
    """The app `db` in the namespace `shop`, with its volume `data` on node 3 at first. Requests go to node 1."""

    def __init__(self, cluster: LabCluster) -> None:
        self.cluster = cluster
        self.cli("volume", "create", "data", "--node", cluster.node(3).name)
        mount = {"name": "data", "mount_path": "/data"}
        body = {"name": "shop/db", "image": "busybox:local", "command": ["sleep", "3600"], "volumes": [mount]}
        cluster.post(1, "/deploy", {**body, "stop_grace_period": "200ms"})

    def cli(self, *arguments: str) -> Any:
        return self.cluster.cli_json(1, *arguments, "-n", "shop")

    def get(self, path: str) -> Any:
        return self.cluster.get(1, path, namespace="shop")

    def wait(self, look: Any, what: str) -> Any:
        return wait_until(look, 120, what, errors=NOT_YET)

    def shell(self, script: str) -> str:
        (container,) = self.cluster.wait_running(1, "shop/db", 1)
        host = self.cluster.node(self.cluster.number_of(container["node_id"])).host
        (found,) = host.engine.containers({labels.TASK: container["id"]}, stopped=False)
        return host.docker("exec", found, "sh", "-c", script)

    def insert(self, count: int) -> None:
        self.shell(f"seq {count} >> /data/rows")

    def rows(self) -> int:
        return int(self.shell("cat /data/rows 2> /dev/null | wc -l"))

    def kept(self) -> list[Any]:
        return [copy for copy in self.get("/kept-copies")["kept_copies"] if copy["status"] == "present"]

    def alerts(self, kind: str) -> list[str]:
        return [alert["message"] for alert in self.get("/alerts")["alerts"] if alert["id"].startswith(kind)]

    def wait_missing(self) -> str:
        """Returns the message of the replica that waits."""

        def message() -> str | None:
            return next(
                (
                    each["message"]
                    for each in self.get("/containers")["containers"]
                    if "missing" in (each["message"] or "")
                ),
                None,
            )

        text = self.wait(message, "a replica that waits for its data")
        assert (self.get("/volumes/data")["status"], len(self.alerts("volume-missing"))) == ("missing", 1)
        assert not self.cluster.on_engines("shop/db")
        return text

    def follow_hint(self, text: str, verb: str) -> None:
        done = self.cluster.cli(1, *shlex.split(re.search(rf"`hivemind (volume {verb} [^`]*)`", text)[1]))
        assert done.returncode == 0, done.stdout + done.stderr

    def recover(self, text: str, *options: str) -> None:
        done = self.cluster.cli(
            1, *shlex.split(re.search(r"`hivemind (stack recover [^`]*)`", text)[1]), "--yes", *options
        )
        assert done.returncode == 0, done.stdout + done.stderr

    def power_off(self) -> None:
        self.cluster.node(3).host.kill_host()
        self.wait(lambda: self.get("/volumes/data")["status"] == "unreachable", "the loss of node 3")

    def join_again(self, name: str) -> None:
        """Start the engine of host 3, and a daemon with an empty data-dir."""
        node = self.cluster.node(3)
        node.host.start_engine()
        shutil.rmtree(node.data_dir)
        node.argv, node.name = [name if word == node.name else word for word in node.argv], name
        node.start()
        self.wait(lambda: name in self.cluster.ready_nodes(1), f"node {name}")


@pytest.fixture
def shop(lab: Lab, clusters: Clusters, tmp_path: Path) -> Iterator[Shop]:
    clusters.stop()
    with LabCluster(lab, data_dir=tmp_path / "cluster") as cluster:
        try:
            yield Shop(cluster)
        finally:
            print(cluster.log_tails())
            for host in lab.hosts:
                if host.init_pid() is None:
                    host.start_host()
                host.start_engine()


def test_a_machine_returns_after_a_restore(shop: Shop, tmp_path: Path) -> None:
    cluster, file = shop.cluster, str(tmp_path / "data.backup")
    shop.insert(100)
    assert cluster.cli(1, "volume", "backup", "data", file, "-n", "shop").returncode == 0
    shop.insert(50)
    shop.power_off()
    shop.cli("stop", "db")
    done = cluster.cli(1, "volume", "restore", "data", file, "-n", "shop")
    assert (done.returncode, "That data is not deleted" in done.stderr) == (0, True), done.stderr
    shop.cli("start", "db")
    assert shop.rows() == 100

    cluster.restart_host(3)
    (copy,) = shop.wait(shop.kept, "the kept copy")
    assert (copy["node_id"], copy["files"]) == (cluster.node(3).name, 1)
    shop.wait(lambda: not cluster.node(3).inspect_all(app="shop/db"), "the removal of the old container")
    shop.cli("stop", "db")
    shop.follow_hint(shop.alerts("copy-kept")[0], "kept restore")
    shop.cli("start", "db")
    assert shop.rows() == 150

    (copy,) = shop.wait(shop.kept, "the restored data as a kept copy")
    shop.follow_hint(shop.alerts("copy-kept")[0], "kept rm")
    host = cluster.node(cluster.number_of(copy["node_id"])).host
    own = f"label={labels.NODE}={copy['node_id']}"
    shop.wait(lambda: not host.docker("volume", "ls", "-q", "--filter", own).strip(), "the removal of the copy")

    shop.cli("stop", "db")
    shop.cli("volume", "move", "data", cluster.node(2).name)
    shop.cli("start", "db")
    host, own = cluster.node(3).host, f"label={labels.NODE}={cluster.node(3).name}"
    shop.wait(lambda: not host.docker("volume", "ls", "-q", "--filter", own).strip(), "the removal of the source")
    assert (shop.rows(), shop.kept()) == (150, [])


def test_a_pruned_volume_is_not_created_again_and_its_backup_stays(shop: Shop, tmp_path: Path) -> None:
    cluster, host = shop.cluster, shop.cluster.node(3).host
    shop.insert(968)
    schedule = ("volume", "backup-schedule")
    shop.cli(
        *schedule,
        "create",
        "nightly",
        "--volume",
        "data",
        "--schedule",
        "@yearly",
        "--keep-count",
        "1",
        "--directory",
        str(tmp_path),
    )
    good = shop.cli(*schedule, "run", "nightly", "--wait")["stored"]
    shop.cli("stop", "db")
    shop.wait(lambda: not cluster.node(3).inspect_all(app="shop/db"), "the removal of the container")
    # Docker 23 and later prune named volumes only with --all, which earlier ones do not know.
    host.docker("volume", "prune", "--force")
    host.docker("volume", "prune", "--force", "--all", check=False)
    cluster.post(1, "/scale", {"name": "shop/db", "replicas": 1})
    hints = shop.wait_missing()
    assert cluster.cli(1, *schedule, "run", "nightly", "--wait", "-n", "shop").returncode != 0

    shop.follow_hint(hints, "reset")
    assert shop.rows() == 0
    for _ in range(3):
        shop.cli(*schedule, "run", "nightly", "--wait")
    assert len(shop.cli(*schedule, "backups", "nightly")) == 2
    shop.cli("stop", "db")
    shop.cli(*schedule, "restore", "nightly", good)
    shop.cli("start", "db")
    assert shop.rows() == 968

    # The container exists, and would be started again on a volume that Docker creates automatically.
    host.stop_engine()
    host.exec("sh", "-c", f"rm -r {DOCKER}/volumes/hivemind-*")
    host.start_engine()
    hints = shop.wait_missing()
    shop.cli(*schedule, "restore", "nightly", good)
    assert (shop.rows(), shop.alerts("volume-missing")) == (968, [])


def test_a_new_machine_takes_the_name_and_the_old_disk_returns(shop: Shop) -> None:
    node = shop.cluster.node(3)
    shop.insert(968)
    shop.power_off()
    node.host.start_host()
    node.host.exec("sh", "-c", f"cd {DOCKER} && mv volumes old-volumes && rm -r containers")
    shop.join_again(node.name)
    shop.wait_missing()

    old_name = node.name
    node.host.kill_host()
    shop.cluster.wait_status(1, 3, "lost")
    node.host.start_host()
    node.host.exec("sh", "-c", f"cd {DOCKER} && rm -r volumes && mv old-volumes volumes")
    shop.join_again(f"{old_name}-b")
    (copy,) = shop.wait(shop.kept, "the old disk's copy")
    assert copy["node_id"] == node.name
    shop.recover(shop.alerts("volume-missing")[0])
    assert (shop.rows(), shop.alerts("volume-missing"), shop.alerts("copy-kept")) == (968, [], [])


def test_a_volume_is_deleted_and_recreated_while_its_machine_is_unreachable(shop: Shop) -> None:
    shop.insert(150)
    shop.power_off()
    shop.cli("stop", "db")
    assert "not deleted" in shop.cli("volume", "rm", "data")["message"]
    shop.cli("volume", "create", "data")
    shop.cli("start", "db")
    assert shop.rows() == 0
    shop.cluster.restart_host(3)
    (copy,) = shop.wait(shop.kept, "the kept copy")
    shop.cli("stop", "db")
    shop.cli("volume", "kept", "restore", copy["id"])
    shop.cli("start", "db")
    assert shop.rows() == 150


def test_the_cluster_is_restored_from_a_backup_of_its_state(shop: Shop, tmp_path: Path) -> None:
    cluster, file, first = shop.cluster, str(tmp_path / "state.backup"), shop.cluster.node(1)
    shop.insert(100)
    assert cluster.cli(1, "admin", "backup", file).returncode == 0
    shop.cli("stop", "db")
    shop.cli("volume", "move", "data", first.name)
    shop.cli("start", "db")
    shop.insert(50)
    for node in cluster.nodes:
        node.kill9()
    shutil.rmtree(first.data_dir)
    restore = [*cluster.program, "admin", "restore", file, "--data-dir", str(first.data_dir), "--name", first.name]
    subprocess.run(restore, check=True, capture_output=True)
    first.start()
    cluster.wait_ready([1])
    shop.wait(shop.kept, "the old cluster's copy")
    shop.recover(shop.alerts("volume-missing")[0], "--detach")

    def blocker() -> re.Match[str] | None:
        messages = " ".join(each["message"] or "" for each in shop.get("/containers")["containers"])
        return re.search(r"container (\S+), which this node does not manage", messages)

    # The old cluster's container still runs on the data.
    first.host.docker("rm", "--force", shop.wait(blocker, "a replica that waits for the old container")[1])
    assert shop.rows() == 150
