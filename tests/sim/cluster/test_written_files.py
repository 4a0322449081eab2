"""Tests that a replica's writes to a small mounted file are preserved, or that their location is reported."""

import json
import re
import shlex
from pathlib import Path

import pytest

from runtime.container_gateway.client import ContainerGateway
from runtime.data_mounts.written_files import WrittenFiles
from tests.hivemind.cli.test_cp import Files
from tests.sim.cluster.test_host_path_backups import read_tree, write_tree
from tests.sim.cluster.test_shared_folders import Server
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    # By default, an alert comes after 5 minutes, and its text is updated every 10.
    monkeypatch.setattr("runtime.supervision.problems.PERSISTENT_AFTER_S", 10.0)
    monkeypatch.setattr("hivemind.node.monitors.problem_reporter.REFRESH_S", 10.0)
    with SimulatedCluster(nodes=3, data_dir=tmp_path / "cluster") as running:
        yield running


@pytest.mark.parametrize("replicas", [pytest.param(1, marks=pytest.mark.soak), 4])
def test_written_files_survive_until_edited_and_are_restored_by_a_rollback(cluster, tmp_path, replicas):
    def run(*words):
        done = cluster.cli(1, *words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def deploy(text, version):
        web = {"image": "busybox:local", "command": ["sleep", "86400"], "environment": {"VERSION": str(version)}}
        web |= {"volumes": ["./app.ini:/app.ini"], "deploy": {"replicas": replicas}, "restart": "always"}
        (tmp_path / "app.ini").write_text(text)
        (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
        run("stack", "deploy", "shop", "-f", str(tmp_path / "compose.yaml"))

    def list_files():
        wait_until(lambda: len(cluster.list_running()) == replicas, 120, "the replicas")
        mounts = (mount for each in cluster.list_running() for mount in each.spec.mounts)
        return [Path(mount.source) for mount in mounts if mount.target == "/app.ini"]

    def read_all():
        return sorted(path.read_text() for path in list_files())

    def list_reported():
        alerts = (each for each in json.loads(run("alert", "ls", "-o", "json")) if each["status"] != "resolved")
        return [Path(path) for each in alerts for path in re.findall(r"now in (\S+):", each["message"])]

    deploy("first", 1)
    written = [f"written {number}" for number in range(replicas)]
    for path, text in zip(list_files(), written, strict=True):
        assert path.is_relative_to(tmp_path / "cluster"), "on the disk, so that it survives a reboot"
        path.write_text(text)
    for _ in range(2):
        run("stack", "restart", "shop")
        assert read_all() == written
    deploy("first", 2)
    assert read_all() == written

    deploy("second", 2)
    assert read_all() == ["second"] * replicas
    wait_until(lambda: len(list_reported()) == replicas, 120, "the alerts", poll_s=10)
    assert sorted(path.read_text() for path in list_reported()) == written

    run("stack", "rollback", "shop")
    assert read_all() == written
    wait_until(lambda: not list_reported(), 120, "the end of the alerts", poll_s=10)
    assert len(list((tmp_path / "cluster").rglob("written-files/*/content"))) == replicas

    deploy("third", 2)
    wait_until(lambda: len(list_reported()) == replicas, 120, "the alerts", poll_s=10)
    for path in list_reported():
        path.unlink()
    wait_until(lambda: not list_reported(), 120, "the end of the alerts", poll_s=10)


def test_a_deploy_never_replaces_a_written_file_silently(simulate, tmp_path, monkeypatch):
    server = Server(simulate, tmp_path, monkeypatch)
    project = server.root / "shop"
    write_tree(project, {"conf/app.ini": "first", "other.ini": "other", "third.ini": "third"})
    monkeypatch.chdir(project)
    monkeypatch.setattr(ContainerGateway, "read_files", Files(tmp_path / "container").read_files)

    def see():
        return server.see("shop", "/d/app.ini")

    def list_steps(refusal):
        return re.findall(r"Step [0-9]+: .*?Run `hivemind ([^`]+)`", " ".join(refusal.split()))

    def follow(*commands):
        for command in commands:
            if command.startswith("cp "):
                # The simulated engine has no file system to copy from.
                (path,) = re.findall(r"web:/(\S+)", command)
                write_tree(tmp_path / "container", {path: server.see("shop", f"/{path}").read_text()})
            server.run(*shlex.split(command))

    server.release("shop", "./other.ini:/d/app.ini")
    assert "written-files" not in server.release("shop", "./conf/app.ini:/d/app.ini"), "nothing was written"

    # A new version of the same file.
    (copy := see()).write_text("rewritten at the start")
    assert "written-files" not in server.release("shop", "./conf/app.ini:/d/app.ini")
    write_tree(project, {"conf/app.ini": "second"})
    assert f"written-files/{copy.parent.name}/content" in server.release("shop", "./conf/app.ini:/d/app.ini")

    # Another file.
    see().write_text("written")
    follow(*list_steps(server.release("shop", "./other.ini:/d/app.ini", fails=True)))
    server.release("shop", "./other.ini:/d/app.ini")
    assert see().read_text() == "written"
    see().write_text("unwanted")
    assert "`:ro`" in server.release("shop", "./third.ini:/d/app.ini", fails=True)
    for mount in ("./other.ini:/d/app.ini:ro", "./third.ini:/d/app.ini"):
        server.release("shop", mount)
    assert see().read_text() == "third"

    see().write_text("before the rollback")
    server.run("stack", "rollback", "shop")
    assert see().read_text() == "written"
    server.release("shop", "./third.ini:/d/app.ini")

    # Removing the mount.
    see().write_text("latest")
    server.release("shop")
    server.release("shop", "./third.ini:/d/app.ini")

    # The file's folder, also while the stack is stopped.
    server.run("stack", "stop", "shop")
    refusal = server.release("shop", "./conf:/d", fails=True)
    assert not server.state.volumes
    follow(*list_steps(refusal)[:3])
    server.release("shop", "./conf:/d")
    assert read_tree(server.see("shop", "/d")) == {"app.ini": "latest"}

    # Going on without the writes.
    write_tree(project, {"etc/app.ini": "local"})
    server.release("shop", "./third.ini:/etc/app/app.ini")
    server.see("shop", "/etc/app/app.ini").write_text("unwanted")
    follow(list_steps(server.release("shop", "./etc:/etc/app", fails=True))[-1])
    assert "written-files/" in server.release("shop", "./etc:/etc/app")
    assert read_tree(server.see("shop", "/etc/app")) == {"app.ini": "local"}


def test_a_deploy_warns_if_a_node_cannot_say_whether_a_file_was_written(simulate, tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(5, "Input/output error")

    server = Server(simulate, tmp_path, monkeypatch)
    write_tree(server.root / "shop", {"conf/app.ini": "first"})
    server.release("shop", "./conf/app.ini:/d/app.ini")
    monkeypatch.setattr(WrittenFiles, "list_written", fail)
    assert "not every node could be asked" in " ".join(server.release("shop", "./conf:/d").split())
