"""Tests a node whose Docker uses the classic image store, as installations before Docker 29 do."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.lab.engines import INSTALLED, RELEASES, why_no_releases
from tests.lab.lab import Lab
from tests.support.cli import command_line
from tests.support.images import BUSYBOX_IMAGE
from tests.support.stack_site import write_files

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
