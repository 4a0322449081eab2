"""Tests a node whose Docker uses the classic image store, as installations before Docker 29 do."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.lab.engines import INSTALLED, RELEASES, why_no_releases
from tests.lab.lab import Lab
from tests.support.cli import command_line
from tests.support.images import BUSYBOX_IMAGE, busybox_archive
from tests.support.stack_site import write_files
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab
FILES = {
    "compose.yaml": "services: {web: {build: ., command: sleep 600, stop_grace_period: 0s}}",
    "Dockerfile": f"FROM {BUSYBOX_IMAGE}\nCOPY page /\nRUN cp /page /built",
}


def test_images_are_built_stored_and_pulled_again(tmp_path: Path) -> None:
    release = INSTALLED if why_no_releases() else RELEASES["docker-28"]
    with Lab(1, release=release) as lab, LabCluster(lab, data_dir=tmp_path / "cluster") as cluster:
        host, command = lab.host(1), command_line(cluster, 1)
        assert host.engine.call("GET", "/info")["Driver"] == "overlay2"

        def run(*words: str) -> str:
            done = command(*words)
            assert done.exit_code == 0, done.output
            return done.output

        def deploy(page: str) -> str:
            write_files(tmp_path / "shop", {**FILES, "page": page})
            return run("stack", "deploy", "shop", "-f", str(tmp_path / "shop/compose.yaml"))

        def read_page() -> str:
            (container,) = cluster.wait_running(1, "shop/web", 1)
            return host.docker("exec", container["engine_id"], "cat", "/built")

        deploy("one")
        (first,) = cluster.containers(1, "shop/web")
        image = host.engine.call("GET", f"/containers/{first['engine_id']}/json")["Image"]
        assert "building" not in deploy("one")
        deploy("two")
        assert read_page() == "two"
        host.docker("rmi", "--force", image)
        run("rollback", "shop")
        assert read_page() == "one"


def test_a_container_that_docker_has_forgotten_gets_no_second_writer(tmp_path: Path) -> None:
    """With live-restore, a container outlives a change of the image store, but Docker no longer lists it."""
    release = INSTALLED if why_no_releases() else RELEASES["docker-28"]
    lab = Lab(1, release=release, dockerd_args=["--live-restore"])
    with lab, LabCluster(lab, data_dir=tmp_path / "cluster") as cluster:
        host, script = lab.host(1), "trap exit TERM; echo started >>/data/log; sleep 600 & wait"
        cluster.deploy(1, "db", 1, command=["sh", "-c", script], volumes=[{"name": "rows", "mount_path": "/data"}])
        (log,) = wait_until(lambda: list((host.folder / "docker/volumes").glob("*/_data/log")), 30, "the first write")

        host.stop_engine()
        host.release = replace(release, containerd_store=True)
        host.start_engine()
        host.engine.load_image(busybox_archive())

        def find_advice() -> re.Match[str] | None:
            return re.search(r"writes to volume rows.*`kill ([0-9]+)`", str(cluster.get(1, "/alerts")["alerts"]))

        advice = wait_until(find_advice, 90, lambda: f"an alert about {cluster.containers(1, 'db')}")
        assert log.read_text() == "started\n"
        host.exec("sh", "-c", f"kill {advice[1]}")
        wait_until(lambda: log.read_text() == "started\n" * 2, 90, "the replacement's write")
