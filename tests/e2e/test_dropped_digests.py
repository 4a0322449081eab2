"""Tests that a node gets an image from a peer when its digest can no longer be pulled."""

from contextlib import ExitStack
from itertools import product

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.e2e.test_base_images import enter_network
from tests.lab.engines import RELEASES, why_no_releases
from tests.lab.lab import Lab
from tests.support.images import busybox_layer
from tests.support.registry import Registry

pytestmark = pytest.mark.lab
CLASSIC, CONTAINERD = "installed", "docker-28-containerd"
ERRORS = (
    (403, "DENIED", "requested access to the resource is denied"),
    (429, "TOOMANYREQUESTS", "you have reached your pull rate limit"),
    (503, "UNAVAILABLE", "service unavailable"),
)


@pytest.mark.parametrize(
    ("sender", "receiver"),
    [
        pytest.param(*pair, marks=[] if pair == (CONTAINERD, CLASSIC) else pytest.mark.soak)
        for pair in product((CLASSIC, CONTAINERD), repeat=2)
    ],
)
def test_a_node_gets_an_unpullable_digest_from_another_node(tmp_path, sender, receiver):
    """Docker's two image stores give the same image different IDs."""
    if CONTAINERD in (sender, receiver) and (reason := why_no_releases()):
        pytest.skip(reason)
    lab = Lab(2, release=RELEASES[sender])
    lab.host(2).release = RELEASES[receiver]
    with ExitStack() as stack:
        stack.enter_context(lab)
        # Engines speak plain HTTP only with their own loopback. The second registry never has the image.
        with enter_network(lab.host(2)):
            failing = stack.enter_context(Registry(port=5000))
        with enter_network(lab.host(1)):
            registry = stack.enter_context(Registry(port=5000))
        cluster = stack.enter_context(LabCluster(lab, data_dir=tmp_path))
        # Padded, because containerd neither downloads nor exports a layer that it has unpacked already.
        old = registry.push("web:1", layer=busybox_layer() + bytes(1024), command=["sleep", "3600"], RELEASE="old")

        def run(*words):
            done = cluster.cli(1, *words)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        def read_releases():
            return [
                run("exec", each["id"], "sh", "-c", "echo -n $RELEASE") for each in cluster.wait_running(1, "web", 2)
            ]

        second = cluster.node(2)
        run("node", "drain", second.name)
        run("run", "--name", "web", "--pull", "always", "--stop-signal", "SIGKILL", f"{registry.host}/web:1")
        registry.push("web:1", command=["sleep", "3600"], RELEASE="new")
        registry.drop(old)
        run("node", "activate", second.name)
        run("scale", "web=2")
        assert len({each["node_id"] for each in cluster.wait_running(1, "web", 2)}) == 2
        assert read_releases() == ["old", "old"]

        for error in ERRORS if sender == receiver == CLASSIC else ERRORS[:1]:
            failing.error, name = error, f"status-{error[0]}"
            registry.push(f"{name}:1", layer=busybox_layer() + bytes(1024 * error[0]), command=["sleep", "3600"])
            for node in cluster.nodes:
                app, place = f"{name}-{node.name}", ("--node-affinity", f"node.id == {node.name}")
                run("deploy", "--name", app, *place, "--stop-signal", "SIGKILL", "--image", f"{registry.host}/{name}:1")
                cluster.wait_running(1, app, 1)
            run("app", "rm", *(f"{name}-{node.name}" for node in cluster.nodes))
        failing.error = None

        # The image stays when unused ones go, and the next daemon finds it without another node.
        second.sigterm()
        second.start()
        cluster.wait_ready(cluster.numbers)
        run("image", "prune")
        run("node", "drain", cluster.node(1).name, "--wait")
        assert {each["node_id"] for each in cluster.wait_running(1, "web", 2)} == {second.name}
        assert read_releases() == ["old", "old"]
