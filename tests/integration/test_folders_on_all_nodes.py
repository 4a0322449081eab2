"""Tests that a project's read-only folder does not pin its service to a node."""

import shutil

import pytest

from tests.support.cluster import Cluster
from tests.support.leaders import wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

COMPOSE = """
services:
  web:
    image: busybox
    command: [sh, -c, "cat site/index.html; ls site/; exec sleep 3600"]
    volumes: ["./site:/site:ro"]
    deploy: {replicas: 3}
"""


def test_each_node_gets_the_files_and_their_edits(tmp_path):
    site = tmp_path / "shop/site"
    site.mkdir(parents=True)
    (site.parent / "compose.yaml").write_text(COMPOSE)
    (site / "index.html").write_text("first\n")
    for number in range(6):
        (site / f"{number}.jpg").write_bytes(bytes(900_000))

    with Cluster(nodes=3, data_dir=tmp_path / "cluster") as cluster:
        wait_all_voting(cluster)

        def run(*words):
            done = cluster.cli(3, *words)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout + done.stderr

        def deploy():
            return run("stack", "deploy", "-f", str(site.parent / "compose.yaml"))

        def wait_served(text, photos, nodes):
            def read():
                with cluster.client(3) as client:
                    found = client.get("/api/containers?namespace=shop").json()["data"]["containers"]
                running = [each for each in found if each["status"] == "running"]
                outputs = [cluster.cli(3, "logs", each["id"]).stdout.split() for each in running]
                return len({each["node_id"] for each in running}), outputs

            wanted = nodes, [[text, *(f"{number}.jpg" for number in photos), "index.html"]] * 3
            wait_until(lambda: read() == wanted, 60, lambda: str(read()), poll_s=0.3)

        assert "which every node can mount" in deploy()
        wait_served("first", range(6), nodes=3)
        assert "updating" not in deploy()

        cluster.node(1).kill9()
        (site / "index.html").write_text("second\n")
        (site / "0.jpg").unlink()
        cluster.wait_ready([2, 3])
        wait_served("first", range(6), nodes=2)
        deploy()
        wait_served("second", range(1, 6), nodes=2)

        # A fresh clone lacks what git ignores, and the cluster may have the only copy.
        clone = shutil.copytree(site.parent, tmp_path / "clone/shop", ignore=shutil.ignore_patterns("*.jpg"))
        site = clone / "site"
        (site / "index.html").write_text("third\n")
        assert "still has files that are gone here" in deploy()
        wait_served("third", range(1, 6), nodes=2)

        run("stack", "rm", "shop", "--volumes")
        assert "site.ro" not in run("image", "held", "-n", "shop")
