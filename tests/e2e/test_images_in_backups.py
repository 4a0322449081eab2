"""Tests that stacks are restored without their registry, on both Docker image stores."""

import gzip
import json
import random
from contextlib import ExitStack

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.e2e.test_base_images import enter_network
from tests.lab.engines import RELEASES, why_no_releases
from tests.lab.lab import Lab
from tests.support.cli import command_line
from tests.support.images import busybox_archive, busybox_layer
from tests.support.registry import Registry
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(1500)]
CLASSIC, CONTAINERD = "installed", "docker-28-containerd"


@pytest.mark.parametrize(("before", "after"), [(CLASSIC, CONTAINERD), (CONTAINERD, CLASSIC)])
def test_a_private_image_is_restored_only_for_its_stack_also_after_a_failover(tmp_path, monkeypatch, before, after):
    if reason := why_no_releases():
        pytest.skip(reason)
    (repository := tmp_path / "backups").mkdir()
    (passphrase := tmp_path / "passphrase").write_text("correct horse battery staple\n")
    kept = (str(repository), "--passphrase-file", str(passphrase))
    (old := tmp_path / "old").mkdir()
    (new := tmp_path / "new").mkdir()

    def run(*words, status=0):
        done = cluster.cli(1, *words, timeout_s=300)
        print(f"$ hivemind {' '.join(words)}\n{done.stderr}{done.stdout}")
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def deploy(stack, **services):
        common = {"command": ["sleep", "3600"], "stop_signal": "SIGKILL", "restart": "always"}
        (file := tmp_path / "compose.yaml").write_text(
            json.dumps({"services": {name: common | each for name, each in services.items()}})
        )
        return run("stack", "deploy", "-f", str(file), stack)

    def list_containers(stack):
        return cluster.cli_json(1, "container", "ls", "-n", stack)

    def wait_running(node):
        def is_running():
            return [(each["node_id"], each["status"]) for each in list_containers("shop")] == [(node, "running")] * 3

        wait_until(is_running, 240, lambda: f"3 containers on {node}: {list_containers('shop')}", poll_s=1)

    with ExitStack() as stack:
        lab = stack.enter_context(Lab(1, release=RELEASES[before]))
        with enter_network(lab.host(1)):
            registry = stack.enter_context(Registry(port=5000, credentials=("ann", "secret")))
        cluster = stack.enter_context(LabCluster(lab, data_dir=old))
        run("backup", "init", *kept)
        layer = busybox_layer() + bytes(20 << 20)
        digest = registry.push("web:1", layer=layer, RELEASE="web")
        # The containerd store does not download this layer again, and then cannot export the second image.
        with monkeypatch.context() as patch:
            compress = gzip.compress
            patch.setattr(gzip, "compress", lambda data, *_, **__: compress(data, 2, mtime=1))
            registry.push("worker:1", layer=layer, RELEASE="worker")
        login = ("registry", "login", registry.host, "-n", "shop", "-u", "ann", "--password-stdin")
        command_line(cluster, 1)(*login, stdin="secret")
        (archive := tmp_path / "local.tar").write_bytes(busybox_archive("local:1"))
        lab.host(1).docker("load", "-i", str(archive))
        web = {"image": f"{registry.host}/web:1"}
        deploy("shop", web=web)
        local = {"image": "local:1", "pull_policy": "never"}
        deploy("shop", web=web, worker={"image": f"{registry.host}/worker:1"}, local=local)
        registry.drop(digest)
        assert "no backup of" not in run("backup", "run")

        layers = sorted(each for each in repository.glob("clusters/*/layers/*") if ".size-" not in each.name)
        # The same size, so that only reading it reveals the damage.
        (damaged := random.Random(1).choice(layers)).write_bytes(bytes(damaged.stat().st_size))
        assert damaged.name in run("backup", "export", *kept, "shop", "--verify", status=1)
        run("backup", "verify", "shop", status=1)
        run("backup", "run")
        run("backup", "export", *kept, "shop", "--verify")

    with ExitStack() as stack:
        lab = stack.enter_context(Lab(2, release=RELEASES[after]))
        cluster = stack.enter_context(LabCluster(lab, data_dir=new))
        first, second = cluster.nodes
        restored = run("backup", "restore", "shop", "--from", *kept, "--yes")
        assert "not in the recovery point" not in restored
        assert run("exec", "shop/worker", "--", "sh", "-c", "echo -n $RELEASE") == "worker"
        # Without a policy, a failover could not read the repository.
        assert [len(set(host.docker("image", "ls", "-q").split())) >= 3 for host in lab.hosts] == [True, True]

        run("backup", "init", *kept)
        run("stack", "stop", "shop")
        for host in lab.hosts:
            wait_until(lambda host=host: not host.docker("ps", "-aq").strip(), 120, "the removal of the containers")
            host.docker("image", "prune", "--all", "--force")
        run("node", "drain", second.name)
        run("stack", "start", "shop")
        wait_running(first.name)

        run("deploy", "--name", "other", "-n", "blog", "--detach", "--image", f"{registry.host}/web:1@{digest}")
        wait_until(lambda: "cannot pull" in json.dumps(list_containers("blog")), 120, "the failed pull", poll_s=1)
        run("app", "rm", "other", "-n", "blog")

        first.sigterm()
        first.start()
        cluster.wait_ready([first.number])
        run("stack", "restart", "shop")
        wait_running(first.name)

        run("node", "activate", second.name)
        run("node", "drain", first.name)
        wait_running(second.name)
