"""Tests that deploys, rebalancing and joins keep each service on the node with its host paths, on three hosts."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.sim.cluster.test_backup_policy import Owner
from tests.support.images import BUSYBOX_IMAGE
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab
CHECK_INTERVAL = "1m"
"""Only the first check matters, which is prompt. One `exec` per second in each container would occupy a core."""


class GrowingCluster(LabCluster):
    """Starts with one node. `join_others` adds the rest."""

    def form(self) -> None:
        self.found()


@pytest.fixture
def own_lab() -> Iterator[Lab]:
    """Hosts without the daemons of the shared cluster."""
    with Lab(3) as lab:
        yield lab


def test_services_stay_on_the_node_with_their_host_paths(own_lab: Lab, tmp_path: Path) -> None:
    lab, disk = own_lab, tmp_path / "disk"
    disk.mkdir()
    for host in lab.hosts:
        host.exec("sh", "-ec", f"mount -t tmpfs disk {disk}; mkdir {disk}/media {disk}/photos")
    lab.host(2).exec("sh", "-ec", f"echo old > {disk}/photos/file")
    lab.host(3).exec("sh", "-ec", f"mkdir {disk}/only; echo only > {disk}/only/file")

    with GrowingCluster(lab, data_dir=tmp_path / "cluster") as cluster:
        owner = Owner(cluster, tmp_path)

        def deploy(stack: str, release: int, **mounts: str) -> str:
            common = {"image": BUSYBOX_IMAGE, "command": ["sleep", f"900{release}"], "stop_grace_period": "200ms"}
            common["healthcheck"] = {"test": ["CMD", "true"], "interval": CHECK_INTERVAL}
            services = {
                name: {**common, "volumes": [f"{disk}/{mount.replace(' ', ':/data:')}"]}
                for name, mount in mounts.items()
            }
            (file := tmp_path / stack / "compose.yaml").parent.mkdir(exist_ok=True)
            file.write_text(yaml.safe_dump({"services": services}))
            return owner.run("stack", "deploy", "-f", file, stack)

        def shell(stack: str, service: str, script: str = "cat /data/file") -> str:
            return owner.run("exec", "-n", stack, service, "--", "sh", "-ec", script).strip()

        owner.run("admin", "config", "set", "scheduler.rebalance_settle_s", "0")
        deploy("home", 1, media="media rw")
        shell("home", "media", "echo new > /data/file")
        deploy("backup", 1, media="media ro")
        cluster.deploy(1, "stateless", 3, health_check={"command": "true", "interval": CHECK_INTERVAL})
        cluster.join_others()
        wait_until(lambda: len(cluster.spread(1, "stateless")) == 3, 120, "the rebalance")

        for release in (2, 3):
            said = deploy("home", release, media="media rw", photos="photos rw", only="only rw")
            deploy("backup", release, media="media ro", photos="photos ro")
            assert [shell("home", name) for name in ("media", "photos", "only")] == ["new", "old", "only"]
            assert [shell("backup", name) for name in ("media", "photos")] == ["new", "old"]
        assert f"media will use the path on {cluster.node(1).name}, which has its files" in said

        move = ("volume", "move", f"{disk}/media", cluster.node(3).name)
        assert "`hivemind stop media -n backup`" in owner.run(*move, fails=True)
        for stack in ("home", "backup"):
            owner.run("stop", "media", "-n", stack)
            cluster.wait_running(1, f"{stack}/media", 0)
        lab.host(3).exec("sh", "-ec", f"echo copied > {disk}/media/file")
        assert "for backup/media, home/media; nothing was copied" in owner.run(*move)
        for stack in ("home", "backup"):
            owner.run("start", "media", "-n", stack)
            cluster.wait_running(1, f"{stack}/media", 1, on=[3])
            assert shell(stack, "media") == "copied"
        assert "host-path-split" not in owner.run("alert", "ls", "-o", "json")
