"""Tests the backup and restore of host paths, and the handling of excluded files."""

import json
import os
import shutil
import time

import pytest
import trio
import yaml

from hivemind.recovery import state_backups
from runtime.backups.restore.host_path_restores import HostPathRestorer
from runtime.backups.restore.volume_fetch import VolumeFetcher
from runtime.volumes.host_paths.content_swap import WorkDirectory
from tests.sim.cluster.test_backup_policy import Owner
from tests.sim.cluster.test_disaster_recovery import Site
from tests.support.leaders import wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
PASSWORD = "a long password"


def write_tree(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def read_tree(root):
    return {str(each.relative_to(root)): each.read_text() for each in root.rglob("*") if each.is_file()}


class Media(Owner):
    """The stack `shop` mounts the volume `uploads`, the directory `path`, and the file `file`."""

    def __init__(self, cluster, home):
        super().__init__(cluster, home)
        self.path, self.file = home / "srv/media", home / "srv/notes.txt"
        write_tree(self.path.parent, {"media/a/photo": "one", "notes.txt": "one"})
        self.init("--schedule", "off")

    def release(self, backup=None, node=1, **keys):
        web = {"image": "busybox:local", "pull_policy": "never", "command": ["sleep", "99999"], **keys}
        web["volumes"] = ["uploads:/data", f"{self.path}:/media", f"{self.file}:/notes.txt"]
        web["deploy"] = {"placement": {"constraints": [f"node.hostname=={self.cluster.node(node).name}"]}}
        project = {"services": {"web": web}, "volumes": {"uploads": {}}}
        (self.home / "project").mkdir(exist_ok=True)
        file = self.home / "project/compose.yaml"
        file.write_text(yaml.safe_dump(project | ({"x-hivemind": {"backup": backup}} if backup else {})))
        return self.run("stack", "deploy", "-f", file, "shop")

    def restore(self, *options, fails=False):
        return self.run("backup", "restore", "shop", *options, fails=fails)

    def send(self, user, method, path, body=None):
        with self.cluster.client(self.at) as client:
            response = client.request(method, f"/api{path}", json=body, auth=(user, PASSWORD))
        return response.status_code, response.text


def test_host_paths_are_restored_only_on_request_and_excluded_files_stay(simulate, tmp_path, monkeypatch):
    shop = Media(simulate(nodes=1), tmp_path)
    shop.release()
    assert str(shop.path) in shop.run("backup", "set", "shop", "--include", "/srv/other", fails=True)
    assert "expected a pattern" in shop.run("backup", "set", "shop", "--exclude", "uploads:../x", fails=True)
    exclude = ["uploads:*.Tmp", "uploads:!keep.Tmp", f"{shop.path}:/thumbs"]
    shop.release({"include": [str(shop.path), str(shop.file)], "exclude": exclude})
    assert str(shop.path) in [each["name"] for each in shop.get_status("shop")["unprotected"]]
    write_tree(shop.locate("uploads"), {"logo": "one", "a.Tmp": "one", "keep.Tmp": "one"})
    write_tree(shop.path, {"thumbs/photo": "one"})
    point = shop.read("backup", "run")[0]["point"]
    assert shop.get_status("shop")["unprotected"] == []

    keys = ("--passphrase-file", tmp_path / "passphrase")
    assert str(shop.path) in shop.run("backup", "export", shop.target, "shop", *keys, "--to", tmp_path / "out")
    assert read_tree(tmp_path / "out/volumes") == {"uploads/logo": "one", "uploads/keep.Tmp": "one"}
    assert sorted(name.partition("/")[2] for name in read_tree(tmp_path / "out/host-paths")) == ["a/photo", "notes.txt"]

    write_tree(shop.locate("uploads"), {"logo": "two", "new/b.Tmp": "two", "keep.Tmp": "two", "new/file": "two"})
    write_tree(
        shop.path.parent, {"media/a/photo": "two", "media/new": "two", "media/thumbs/new": "two", "notes.txt": "two"}
    )
    second, inode = read_tree(shop.path.parent), shop.path.stat().st_ino
    shop.run("node", "label", shop.cluster.node(1).name, "hivemind.unguarded=staging")
    shop.run("stack", "clone", "shop", "staging", "--point", point)
    shop.run("stack", "rm", "staging")
    shop.run("backup", "verify", "shop")
    assert f"only `--host-path {shop.path}` restores it" in shop.restore()
    assert read_tree(shop.path.parent) == second
    (process,) = (each for each in shop.cluster.list_running() if each.volumes)
    assert read_tree(process.volumes["/data"]) == {"logo": "one", "keep.Tmp": "one", "a.Tmp": "one", "new/b.Tmp": "two"}

    both = ("--point", point, "--host-path", shop.path, "--host-path", shop.file)
    assert f"It replaces {shop.path} on node" in shop.restore(*both, "--dry-run")
    assert "until you delete them" in shop.restore(*both)
    first = {"a/photo": "one", "thumbs/photo": "one", "thumbs/new": "two"}
    assert (read_tree(shop.path), shop.file.read_text(), shop.path.stat().st_ino) == (first, "one", inode)
    shop.run("backup", "undo", "shop")
    assert {name: text for name, text in read_tree(shop.path.parent).items() if name[0] != "."} == second
    shop.run("backup", "undo", "shop")
    assert (read_tree(shop.path), shop.file.read_text()) == (first, "one")

    # One path fails after the other was replaced.
    exchange = WorkDirectory.exchange

    def fail_for_file(work, incoming, *arguments):
        if "notes" in work.real and incoming.startswith("new-"):
            raise PermissionError(1, "Operation not permitted")
        return exchange(work, incoming, *arguments)

    write_tree(shop.path, {"a/photo": "three"})
    monkeypatch.setattr(WorkDirectory, "exchange", fail_for_file)
    assert "automatically returns" in shop.restore(*both, "--only-host-paths", fails=True)
    wait_until(lambda: shop.read("backup", "restores", "shop")[0]["status"] == "succeeded", 60, "the undo", poll_s=1)
    assert read_tree(shop.path) == first | {"a/photo": "three"}
    wait_until(lambda: not list(shop.path.parent.glob(".*/new-*")), 30, "the removal of the download")

    shop.release()
    assert "include" not in shop.get_status("shop")["settings"]


def test_only_a_user_with_node_access_reads_or_writes_a_host_path(simulate, tmp_path):
    shop = Media(simulate(nodes=1), tmp_path)
    shop.release()
    for name, role in (("ann", "admin"), ("otto", "operator")):
        shop.run("user", "create", name, "--password", PASSWORD, "--role", role)
    settings, include = "/backups/stacks/shop", {"include": [str(shop.path)]}

    def refuse(method, path, body=None):
        status, text = shop.send("otto", method, path, body)
        assert (status, "nodes:update" in text) == (403, True), text

    refuse("PUT", settings, include)
    refuse("PUT", settings, include | {"from_file": True})
    assert shop.send("ann", "PUT", settings, include)[0] == 200
    refuse("PUT", settings, {"include": [f"other:{shop.path}"]})
    assert shop.send("otto", "PUT", settings, {"exclude": ["uploads:*.log", str(shop.file)]})[0] == 200
    assert "characters in all" in shop.send("otto", "PUT", settings, {"exclude": [f"uploads:{'*a' * 2000}"] * 200})[1]
    point = shop.read("backup", "run")[0]["point"]
    only = {"host_paths": [str(shop.path)], "only_host_paths": True}
    refuse("POST", "/stacks/shop/restores", only)
    shop.restore("--host-path", shop.path, "--only-host-paths")
    refuse("POST", "/stacks/shop/restores/undo")

    shop.run("user", "rm", "ann")
    assert "no longer has permission" in shop.run("backup", "run", fails=True)
    newest = shop.read("backup", "ls")[0]
    assert (newest["complete"], [each["name"] for each in newest["volumes"]]) == (True, ["uploads"])
    assert (
        json.loads(shop.restore("--host-path", shop.path, "--only-host-paths", "--dry-run", "-o", "json"))["point"]
        == point
    )
    shop.run("backup", "set", "shop", "--include", shop.path)
    shop.run("backup", "run")

    # A recovery point approves nothing.
    shop.run("stack", "rm", "shop", "--volumes")
    time.sleep(120)
    shop.restore()
    assert "include" not in shop.get_status("shop")["settings"]


def test_a_rollback_with_data_from_a_backup_keeps_excluded_files_and_host_paths(simulate, tmp_path):
    shop = Media(simulate(nodes=1), tmp_path)
    shop.release(backup := {"include": [str(shop.path)], "exclude": ["uploads:/raw"]})
    write_tree(shop.locate("uploads"), {"logo": "one"})
    shop.run("backup", "run")
    time.sleep(2)
    shop.release(backup, environment={"VERSION": "2"})
    write_tree(shop.locate("uploads"), {"logo": "two", "raw/film": "two"})
    write_tree(shop.path, {"a/photo": "two"})
    assert f"{shop.path} keeps its current data" in shop.run("stack", "rollback", "shop", "--with-data")
    (process,) = (each for each in shop.cluster.list_running() if each.volumes)
    assert (read_tree(process.volumes["/data"]), read_tree(shop.path)) == (
        {"logo": "one", "raw/film": "two"},
        {"a/photo": "two"},
    )


@pytest.mark.soak
@pytest.mark.parametrize(
    ("owner", "step"), [(HostPathRestorer, "fetch"), (VolumeFetcher, "keep_excluded"), (HostPathRestorer, "apply")]
)
def test_a_restore_survives_a_restart_before_each_report(simulate, tmp_path, monkeypatch, owner, step):
    shop = Media(cluster := simulate(nodes=1), tmp_path)
    shop.release({"include": [str(shop.path)], "exclude": ["uploads:raw"]})
    shop.run("backup", "run")
    write_tree(shop.locate("uploads"), {"logo": "two", "raw/film": "two"})
    write_tree(shop.path, {"a/photo": "two"})
    work, done = getattr(owner, step), []

    async def hang(*arguments):
        done.append(await work(*arguments))
        await trio.sleep_forever()

    with monkeypatch.context() as patch:
        patch.setattr(owner, step, hang)
        shop.restore("--host-path", shop.path, "--detach")
        wait_until(lambda: done, 60, step)
        cluster.node(1).kill9()
    cluster.node(1).start()
    cluster.wait_ready([1])
    wait_until(lambda: shop.read("backup", "restores", "shop")[0]["status"] == "succeeded", 120, "the end", poll_s=2)
    (process,) = (each for each in cluster.list_running() if each.volumes)
    assert (read_tree(process.volumes["/data"]), read_tree(shop.path)) == ({"raw/film": "two"}, {"a/photo": "one"})
    shop.run("backup", "undo", "shop")
    assert read_tree(shop.path) == {"a/photo": "two"}


def test_a_restore_test_finds_damage_in_a_host_path(simulate, tmp_path):
    shop = Media(simulate(nodes=1), tmp_path)
    (shop.path / "video").write_bytes(os.urandom(100_000))
    shop.release({"include": [str(shop.path)]})
    shop.run("backup", "run")
    pack = max(shop.target.glob("*/*/restic/shop/data/*/*"), key=lambda each: each.stat().st_size)
    pack.write_bytes(pack.read_bytes()[:5000] + bytes(10) + pack.read_bytes()[5010:])
    assert "damaged" in shop.run("backup", "verify", "shop", fails=True)
    (shop.path / "video").write_text("newer")
    assert "'video'" in shop.restore("--host-path", shop.path, fails=True)
    assert read_tree(shop.path) == {"a/photo": "one", "video": "newer"}
    wait_until(lambda: not list(shop.path.parent.glob(".*")), 30, "the removal of the download")


@pytest.mark.soak
def test_a_host_path_is_read_and_restored_on_the_node_that_mounts_it(simulate, tmp_path):
    shop = Media(cluster := simulate(nodes=3), tmp_path)
    wait_all_voting(cluster)
    shop.release({"include": [str(shop.path)]}, node=3)
    shop.run("backup", "run")
    shop.run("stack", "stop", "shop")
    shop.run("backup", "run")
    shutil.rmtree(shop.path)
    assert f"on node {cluster.node(3).name}, No such file" in shop.run("backup", "run", fails=True)
    assert "no node 'nowhere'" in shop.restore("--host-path", f"nowhere:{shop.path}", "--only-host-paths", fails=True)
    done = json.loads(shop.restore("--host-path", shop.path, "--only-host-paths", "-o", "json"))
    assert ([each["node"] for each in done["host_paths"]], read_tree(shop.path)) == (
        [cluster.node(3).name],
        {"a/photo": "one"},
    )


@pytest.mark.parametrize("is_asked", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_an_empty_server_gets_a_host_path_on_request(simulate, tmp_path, monkeypatch, is_asked):
    monkeypatch.setattr(state_backups, "BATCH_INTERVAL_S", 2.0)
    (home := tmp_path / "home").mkdir()
    site, path = Site(simulate(nodes=1), home), tmp_path / "srv/shop/media"
    write_tree(path, {"photo": "one"})
    site.deploy("shop", volumes=["data:/data", f"{path}:/media"])
    site.write("first")
    site.run("backup", "set", "shop", "--include", str(path))
    site.run("backup", "run")
    site.run("backup", "pin", "shop", json.loads(site.run("backup", "ls", "-o", "json"))[0]["id"])
    site.lose()
    shutil.rmtree(tmp_path / "srv")

    if is_asked:
        server = site.add_server()
        assert str(path) in site.prepare(server, "--host-path", "/srv/other", status=1)
        site.restore("--host-path", str(path), onto=server)
    else:
        command = ("backup", "restore", "shop", "--host-path", str(path), "--only-host-paths")
        assert " ".join(command) in site.restore(status=1)
        assert not path.parent.exists()
        site.run(*command)
    assert (read_tree(path), site.starts) == ({"photo": "one"}, [("shop 1", ["first"])])
    site.run("backup", "run")
    assert [each["pinned"] for each in json.loads(site.run("backup", "ls", "-o", "json"))][-1]


@pytest.mark.parametrize("is_removed", [True, False])
def test_a_hostpath_volume_of_a_lost_node_moves_to_its_restored_directory(simulate, tmp_path, is_removed):
    shop = Media(cluster := simulate(nodes=3), tmp_path)
    wait_all_voting(cluster)
    old, new = cluster.node(3).name, cluster.node(2).name
    move = ("volume", "move", "media", new, "-n", "shop")
    shop.run("volume", "create", "media", "--type", "hostpath", "--path", shop.path, "--node", old, "-n", "shop")
    web = {"image": "busybox:local", "pull_policy": "never", "command": ["sleep", "99999"], "volumes": ["media:/media"]}
    web["volumes"] += ["thumbnails:/thumbnails"] * is_removed
    (file := tmp_path / "compose.yaml").write_text(
        json.dumps({"services": {"web": web}, "volumes": {"media": {"external": True}, "thumbnails": {}}})
    )
    shop.run("stack", "deploy", "-f", file, "shop")
    shop.run("backup", "set", "shop", "--include", shop.path)
    shop.run("backup", "run")
    assert "only if that node is lost" in shop.run(*move, fails=True)

    cluster.node(3).kill9()
    shutil.rmtree(shop.path)
    wait_until(lambda: shop.read("node", "info", old)["status"] == "lost", 300, "the loss of the node", poll_s=5)
    if is_removed:
        shop.run("node", "rm", old, "--force")
    advice = "`hivemind stack recover shop`"
    wait_until(lambda: advice in shop.run("alert", "ls", "-o", "json"), 600, "the advice", poll_s=10)
    assert f"--host-path {new}:{shop.path}`" in shop.run(*move, fails=True)
    assert "--host-path NODE:" in shop.restore("--host-path", shop.path, fails=True)
    if is_removed:
        assert f"add `--host-path NODE:{shop.path}`" in shop.restore(fails=True)
        shop.restore("--host-path", f"{new}:{shop.path}")
    else:
        shop.restore("--host-path", f"{new}:{shop.path}", "--detach")
        wait_until(shop.path.exists, 300, "the restored directory", poll_s=5)
        assert "nothing was copied" in shop.run(*move)

    def list_nodes():
        return [each["node_id"] for each in shop.read("container", "ls", "-n", "shop") if each["status"] == "running"]

    wait_until(lambda: list_nodes() == [new], 300, "the container on the new node", poll_s=5)
    assert read_tree(shop.path) == {"a/photo": "one"}
    assert shop.read("backup", "run")[0]["status"] == "succeeded"
    if not is_removed:
        cluster.node(3).start()
        cluster.wait_ready([1, 2, 3])
        wait_until(lambda: len(cluster.list_running()) == 1, 300, "the end of the old container", poll_s=5)
        assert list_nodes() == [new]


def test_a_restore_on_another_node_moves_the_service_too(simulate, tmp_path):
    shop = Media(cluster := simulate(nodes=3), tmp_path)
    web = {"image": "busybox:local", "pull_policy": "never", "command": ["sleep", "99999"]}
    web["volumes"] = [f"{shop.path}:/media", "thumbnails:/thumbnails"]
    (tmp_path / "project").mkdir()
    file = tmp_path / "project/compose.yaml"
    file.write_text(json.dumps({"services": {"web": web}, "volumes": {"thumbnails": {}}}))
    shop.run("stack", "deploy", "-f", file, "shop")
    shop.run("backup", "set", "shop", "--include", shop.path)
    shop.run("backup", "run")

    def list_nodes():
        return [each["node_id"] for each in shop.read("container", "ls", "-n", "shop") if each["status"] == "running"]

    (old,) = list_nodes()
    new = next(node.name for node in cluster.nodes if node.name != old)
    shop.restore("--host-path", f"{new}:{shop.path}")
    assert list_nodes() == [new]
    shop.run("backup", "undo", "shop")
    assert list_nodes() == [old]
