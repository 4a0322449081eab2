"""Tests project folders that are shared or split between stacks, and the reported locations of mounts."""

import posixpath
import re
import shlex
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest
import trio
import yaml

from consensus.commands import RecordSources
from consensus.model.mount_source import MountSource, Place, SourceOrigin
from consensus.outcomes import Refusal
from hivemind.node.components import host
from runtime.file_identity import read_file_identity
from runtime.volumes.sharing.folder_merge import FolderMerge
from tests.sim.cluster.test_backup_policy import Owner
from tests.sim.cluster.test_host_path_backups import PASSWORD, read_tree, write_tree
from tests.support.leaders import wait_all_voting
from tests.support.simulated.cluster import current_node
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def locate_mount(process, target):
    (mount,) = (each for each in process.spec.mounts if each.target == target)
    return Path(mount.source) if mount.kind == "bind" else process.volumes[target] / mount.sub_path


class Server(Owner):
    """Projects in sibling folders. Each node is a machine of its own, and the command line runs on `machine`.

    By default each stack is deployed from its own laptop, which is never refused. `record` then says on which node its
    folder is, and so can create a split as earlier versions did.
    """

    def __init__(self, simulate, home, monkeypatch, nodes=1):
        self.cores, self.root, self.counted = {}, home / "projects", []
        self.machine = self.stack = ""
        start = host.HostComponents.__init__

        def remember_core(components, core, *arguments, **keywords):
            self.cores[current_node.get().number] = core
            start(components, core, *arguments, **keywords)

        monkeypatch.setattr(host.HostComponents, "__init__", remember_core)
        monkeypatch.setattr(host, "read_machine_id", lambda: f"machine-{current_node.get().number}")
        monkeypatch.setattr(
            "api.formats.compose.loader.mounted_paths.read_machine_id", lambda: self.machine or f"laptop-{self.stack}"
        )
        super().__init__(simulate(nodes=nodes, programs={"count": self.count}), home)
        if nodes > 2:
            wait_all_voting(self.cluster)

    async def count(self, process):
        """Append numbers to a file, also while stopping."""

        def append():
            with (locate_mount(process, "/shared") / "numbers").open("a") as file:
                file.write(f"{len(self.counted)}\n")
            self.counted.append(str(len(self.counted)))

        try:
            while True:
                append()
                await trio.sleep(0.2)
        finally:
            append()

    @property
    def state(self):
        return self.cores[self.at].fsm.state

    def release(self, stack, *mounts, command=("sleep", "99999"), top=None, fails=False, **others):
        def make_service(mounts):
            return {"volumes": list(mounts), "image": "busybox:local", "pull_policy": "never", "command": list(command)}

        self.stack = stack
        services = {name: make_service(each) for name, each in {"web": mounts, **others}.items()}
        write_tree(self.root / stack, {"compose.yaml": yaml.safe_dump({"services": services, **(top or {})})})
        return self.run("stack", "deploy", "-f", self.root / stack / "compose.yaml", stack, fails=fails)

    def record(self, stack, volume, source, *, sub_path="", node=1, project=None):
        project = self.root / (project or stack)
        place, folder = (
            Place(path=str(path), identity=read_file_identity(path)) for path in ((project / source).resolve(), project)
        )
        origin = SourceOrigin(machine=f"machine-{node}", place=place, project=folder)
        sources = {volume: (MountSource(path=source, sub_path=sub_path, is_written=True, origins=(origin,)),)}
        proposal = self.cluster.loop.run(self.cores[self.at].proposer.propose, RecordSources(stack, sources))
        assert not isinstance(proposal.outcome, Refusal)

    def release_shared(self, stack, **settings):
        """Deploy a project that mounts `../shared`, and return the name of that volume."""
        self.release(stack, "../shared:/shared", **settings)
        volume = self.find_volume(stack)
        self.record(stack, volume, "../shared")
        return volume

    def find_volume(self, stack, target="/shared", service="web"):
        mounts = self.state.apps[f"{stack}/{service}"].spec.volumes
        return next(each.name for each in mounts if each.mount_path == target).partition("/")[2]

    def see(self, stack, target="/shared", service="web"):
        """Return the path that a service has at `target`, once it runs."""

        def find():
            tasks = [task for task in self.state.list_app_tasks(f"{stack}/{service}") if task.wanted]
            return [
                each
                for each in self.cluster.list_running()
                if any(task.id in each.spec.labels.values() for task in tasks)
            ]

        wait_until(find, 120, f"a container of {stack}")
        return locate_mount(find()[0], target)

    def wait_for_splits(self, count):
        """Return the messages of the alerts about split folders, once there are `count`."""

        def list_messages():
            return [each["message"] for each in self.read("alert", "ls") if each["kind"] == "folder-split"]

        wait_until(lambda: len(list_messages()) == count, 60, f"{count} alerts", poll_s=2)
        return list_messages()

    def follow(self, text, *starts):
        """Run the commands in a message that begin with one of `starts`, and return their output."""
        commands = [
            each for each in re.findall(r"`hivemind ([^`]+)`", " ".join(text.split())) if each.startswith(starts)
        ]
        assert commands, text
        return "".join(self.run(*shlex.split(each)) for each in commands)


@pytest.fixture
def start(simulate, tmp_path, monkeypatch):
    return lambda nodes=1: Server(simulate, tmp_path, monkeypatch, nodes)


def read_set_aside(answer):
    return {
        f"{Path(each['directory']).name}/{name}": text
        for each in answer["set_aside"]
        for name, text in read_tree(Path(each["directory"])).items()
    }


def test_a_refused_deploy_names_the_command_that_shares_the_folder(start):
    server = start()
    folder, server.machine = server.root / "shared", "machine-1"
    server.release("one", "../shared:/shared")
    write_tree(server.see("one"), {"download": "one"})
    server.follow(server.release("two", "../shared:/shared", fails=True), "volume share")
    for stack in ("two", "one"):
        server.release(stack, "../shared:/shared")
    assert (server.see("one"), server.see("two"), read_tree(folder)) == (folder, folder, {"download": "one"})


def test_sharing_keeps_all_files_and_backups_and_resolves_a_split(start):
    server = start()
    folder = server.root / "shared"
    write_tree(folder, {"seed": "seed", "edited": "seed"})
    server.init("--schedule", "off")
    volume, _ = server.release_shared("one"), server.release_shared("two")
    write_tree(server.see("one"), {"from-one": "one", "both": "one"})
    write_tree(server.see("two"), {"from-two": "two", "both": "two"})
    write_tree(folder, {"edited": "user"})
    server.run("backup", "set", "one", "--exclude", f"{volume}:*.tmp")
    inode, old = folder.stat().st_ino, server.see("one")

    first = server.read("volume", "share", volume, "-n", "one")
    live = {"seed": "seed", "edited": "seed", "from-one": "one", "both": "one"}
    assert (server.see("one"), folder.stat().st_ino, read_tree(folder), read_tree(old)) == (folder, inode, live, live)
    assert (read_set_aside(first), first["losses"]) == ({"from-folder/edited": "user"}, [])
    assert server.state.volumes[f"one/{volume}"].sources[-1].path == "../shared"
    assert first["set_aside"][0]["directory"] in server.run("volume", "share", volume, "-n", "one")
    assert server.get_status("one")["settings"]["exclude"] == [f"{folder}:*.tmp"]
    server.read("backup", "run", "one")
    assert server.get_status("one")["unprotected"] == []

    refusal = server.run("volume", "share", volume, "-n", "two", fails=True)
    assert read_tree(folder) == live
    assert "from-volume" in server.follow(refusal, "volume share")
    assert (server.see("two"), read_tree(folder)) == (folder, live | {"from-two": "two"})

    def list_alerts():
        return [each["message"] for each in server.read("alert", "ls") if first["kept_copy"] in each["id"]]

    wait_until(list_alerts, 120, "the alert about the kept copy", poll_s=5)
    server.follow(list_alerts()[0], "volume kept restore")
    assert server.read("volume", "usage", f"{volume}-old", "-n", "one")["files"] == len(live)


@pytest.mark.parametrize("outer", ["../media/shared", "../media"])
def test_the_alert_about_two_projects_ends_when_its_advice_is_followed(start, outer):
    server = start()
    folder = server.root / "media/shared"
    write_tree(folder, {"seed": "seed"})
    sources = {"one": "../media/shared", "two": outer}
    for stack, source in sources.items():
        server.release(stack, f"{source}:/shared")
        server.record(stack, server.find_volume(stack), source)
    inside = server.see("two") / folder.relative_to((server.root / "two" / sources["two"]).resolve())
    write_tree(server.see("one"), {"from-one": "one", "seed": "one"})
    write_tree(inside, {"from-two": "two"})
    (message,) = server.wait_for_splits(1)
    server.follow(message, "volume share")
    server.wait_for_splits(0)
    assert (server.see("one"), read_tree(folder)) == (folder, {"seed": "one", "from-one": "one", "from-two": "two"})

    # A third project joins a folder that is in use.
    server.release("three", "../media/shared:/shared")
    server.record("three", server.find_volume("three"), "../media/shared")
    write_tree(server.see("three"), {"from-three": "three"})
    server.follow(server.wait_for_splits(1)[0], "stack", "volume share")
    server.wait_for_splits(0)
    assert sorted(read_tree(server.see("three"))) == ["from-one", "from-three", "from-two", "seed"]


def test_no_alert_about_a_second_stack_of_a_project_or_an_unmounted_or_separated_volume(start):
    server = start()
    write_tree(server.root / "shared", {"seed": "seed"})
    volume = server.release_shared("one")
    server.release("staging", "../shared:/shared")
    server.record("staging", volume, "../shared", project="one")
    server.release_shared("two")
    (message,) = server.wait_for_splits(1)
    assert ("stack two" in message, "stack staging" in message) == (True, False)
    server.run("stack", "rm", "staging")
    server.follow(message, "volume separate")
    server.wait_for_splits(0)


def test_the_alert_about_an_outer_mount_ends_when_its_advice_is_followed(start):
    server = start()
    write_tree(server.root / "one", {"data/db/rows": "old", "other/db/rows": "old"})
    # Deploys no longer create such a split, so rename the source of the outer volume.
    server.release("one", "./data/db:/db", backup=["./other:/backup"])
    server.record("one", "other", "./data")
    write_tree(server.see("one", "/db"), {"rows": "new"})
    (message,) = server.wait_for_splits(1)
    (mount,) = re.findall(r"add the mount `([^`]+)`", message)
    server.release("one", "./data/db:/db", backup=["./data:/backup", mount])
    server.wait_for_splits(0)
    assert read_tree(server.see("one", "/backup/db", "backup")) == {"rows": "new"}


def test_each_mount_shows_its_location_and_nodes_only_to_users_who_may_read_them(start, tmp_path, monkeypatch):
    server = start()
    project, server.machine = server.root / "one", "machine-1"
    write_tree(project, {"data/db/rows": "old", "app.conf": "a", "conf.d/a": "a", "conf.d/b": "b", "kept/file": "a"})
    (tmp_path / "media").mkdir()
    mounts = ["./data:/data", "./data/db:/db", "./kept:/kept", "cache:/cache", f"{tmp_path}/media:/media"]
    server.release("one", *mounts, "./app.conf:/app.conf:ro", "./conf.d:/conf.d:ro", top={"volumes": {"cache": {}}})
    server.run("volume", "share", "kept", "-n", "one")
    node, mounts = server.cluster.node(1).name, server.read("stack", "info", "one")["mounts"]
    locations = {each["mount_path"]: (each["source"], each["location"], each["source_folder"]) for each in mounts}
    assert locations.pop("/app.conf")[1].startswith("config ")
    assert locations == {
        "/data": ("./data", f"volume data on {node}", f"{project}/data"),
        "/db": ("./data/db", f"volume data, path /db on {node}", f"{project}/data/db"),
        "/kept": ("./kept", f"host path {project}/kept on {node}", ""),
        "/cache": ("", f"volume cache on {node}", ""),
        "/media": ("", f"host path {tmp_path}/media on {node}", ""),
        "/conf.d": ("", "2 config files", ""),
    }
    for output in (server.run("stack", "info", "one"), server.run("volume", "inspect", "data", "-n", "one")):
        assert f"{project}/data is only an old copy" in output
        assert "hivemind cp web:/data data-live -n one" in output

    server.run("role", "create", "reader", "--permission", "apps:read", "--permission", "volumes:read")
    server.run("user", "create", "mia", "--password", PASSWORD, "--role", "reader")
    with server.cluster.client(1) as client:
        for path in ("/api/stacks/one", "/api/volumes/data?namespace=one"):
            shown = str(client.get(path, auth=("mia", PASSWORD)).json()["data"]["mounts"])
            assert ("./data" in shown, node in shown, str(project) in shown) == (True, False, False)

    write_tree(server.see("one", "/data"), {"log": "live"})
    server.run("stack", "stop", "one")
    monkeypatch.chdir(tmp_path)
    server.run(*shlex.split(server.read("volume", "info", "data", "-n", "one")["mounts"][0]["read_command"])[1:])
    with tarfile.open("data.tar.gz") as archive:
        assert "log" in map(posixpath.basename, archive.getnames())


def test_sources_may_be_nested_or_files_and_contain_the_project(start):
    server = start()
    server.init("--schedule", "off")
    project = server.root / "one"
    write_tree(project, {"data/db/rows": "old", "data/top": "old", "app.db": "old", "notes": "mine"})
    server.release("one", "./data:/shared", "./data/db:/db", "./app.db:/app.db")
    server.record("one", "data", "./data")
    server.record("one", "data", "./data/db", sub_path="db")
    file = server.find_volume("one", "/app.db")
    server.record("one", file, "./app.db", sub_path=server.see("one", "/app.db").name)
    write_tree(server.see("one", "/db"), {"rows": "new"})
    server.see("one", "/app.db").write_text("new")
    server.run("volume", "share", "data", "-n", "one")
    assert "backups no longer contain it" in server.run("volume", "share", file, "-n", "one", fails=True)
    server.run("volume", "share", file, "-n", "one", "--yes")
    assert [server.see("one", each) for each in ("/db", "/app.db")] == [project / "data/db", project / "app.db"]
    assert [(project / each).read_text() for each in ("data/db/rows", "app.db", "notes")] == ["new", "new", "mine"]

    write_tree(server.root / "two", {".hivemind-restore-data/kept": "old"})
    server.release("two", ".:/shared")
    assert list(read_tree(server.see("two"))) == ["compose.yaml"]
    volume, inode = server.find_volume("two"), (server.root / "two").stat().st_ino
    server.record("two", volume, ".")
    write_tree(server.see("two"), {"log": "new"})
    server.run("volume", "share", volume, "-n", "two")
    assert (server.see("two").stat().st_ino, (server.root / "two/log").read_text()) == (inode, "new")


def test_refusals_change_nothing_and_suggest_a_fix(start):
    server = start(2)
    folder = server.root / "shared"
    write_tree(folder, {"seed": "seed"})
    top, share = {"volumes": {"cache": {}}}, ("volume", "share")
    server.release("one", "../shared:/shared", "cache:/cache", top=top)
    volume = server.find_volume("one")
    share += (volume, "-n", "one")
    assert "hivemind stack deploy one" in server.run(*share, fails=True)
    assert "there is no node" in server.run(*share, "--node", "nowhere", fails=True)

    server.record("one", volume, "../shared", node=2)
    server.run("user", "create", "otto", "--password", PASSWORD, "--role", "operator")
    with server.cluster.client(1) as client:
        response = client.post(f"/api/volumes/{volume}/share?namespace=one", json={}, auth=("otto", PASSWORD))
    assert (response.status_code, "nodes:update" in response.text) == (403, True)
    write_tree(server.see("one"), {"live": "live"})
    refusal = server.run(*share, fails=True)
    assert "volume cache" in refusal

    server.follow(refusal, "stack stop", "volume move")
    folder.rename(server.root / "moved")
    assert "was moved" in server.run(*share, fails=True)
    assert sorted(each.name for each in server.root.iterdir()) == ["moved", "one"]
    (server.root / "moved").rename(folder)
    server.follow(refusal, "volume share", "stack start")
    assert (server.see("one"), read_tree(folder)) == (folder, {"seed": "seed", "live": "live"})


def test_no_write_is_lost_when_the_copy_from_another_node_is_interrupted(start, monkeypatch):
    server = start(3)
    folder = server.root / "shared"
    write_tree(folder, {"seed": "seed"})
    server.release("one", "../shared:/shared", command=["count"])
    volume = server.find_volume("one")
    server.record("one", volume, "../shared", node=2)
    share, old = ("volume", "share", volume, "-n", "one"), server.see("one")
    server.at = 3

    execute = FolderMerge._execute

    def require_running_on_old_data():
        count = len(server.counted)
        wait_until(lambda: len(server.counted) > count + 2, 180, "more writes")
        assert server.see("one") == old

    def fail_after_numbers(self, path, *arguments):
        execute(self, path, *arguments)
        if path == "numbers":
            raise OSError(5, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(FolderMerge, "_execute", fail_after_numbers)
        assert "repeat the command" in server.run(*share, fails=True)
    require_running_on_old_data()

    # The node with the folder dies, and then the node that serves the request.
    for number in (2, 3):

        def kill_afterwards(self, path, *arguments, number=number):
            execute(self, path, *arguments)
            if path == "numbers":
                trio.from_thread.run_sync(server.cluster.node(number).begin_kill)

        with monkeypatch.context() as patch:
            patch.setattr(FolderMerge, "_execute", kill_afterwards)
            server.run(*share, fails=True)
        server.cluster.node(number).wait()
        server.cluster.node(number).start()
        require_running_on_old_data()
        wait_all_voting(server.cluster)
        wait_until(lambda: not server.state.operations, 120, "the end of the operation")

    server.run(*share)
    assert server.see("one") == folder
    server.run("stack", "stop", "one")
    assert (folder / "numbers").read_text().split() == server.counted
    assert [each.name for each in (server.root / ".hivemind-restore-shared").iterdir()] == [f"shared-one.{volume}"]


@pytest.mark.btrfs
def test_ending_replication_needs_confirmation(start):
    server = start(3)
    folder, server.machine = server.root / "shared", "machine-1"
    server.release("one", "../shared:/shared")
    server.run("volume", "update", "shared", "--copies", "2", "-n", "one")

    def count_ready():
        return (server.read("volume", "info", "shared", "-n", "one")["replication"] or {}).get("ready")

    wait_until(lambda: count_ready() == 2, 180, "the replica", poll_s=5)
    write_tree(server.see("one"), {"live": "live"})
    refusal = server.run("volume", "share", "shared", "-n", "one", fails=True)
    assert ("replication ends" in refusal, folder.exists()) == (True, False)
    server.follow(refusal, "volume share")
    assert (server.see("one"), read_tree(folder), count_ready()) == (folder, {"live": "live"}, None)


def test_recovery_points_from_before_and_after_sharing_can_be_restored(start):
    server = start()
    folder, server.machine = server.root / "shared", "machine-1"
    server.init("--schedule", "off")
    server.release("one", "../shared:/shared")
    write_tree(server.see("one"), {"file": "before"})
    before = server.read("backup", "run", "one")[0]["point"]
    server.run("volume", "share", "shared", "-n", "one")
    write_tree(folder, {"file": "after"})
    after = server.read("backup", "run", "one")[0]["point"]
    write_tree(folder, {"file": "latest"})
    server.run("backup", "restore", "one", "--point", after, "--host-path", folder)
    assert read_tree(server.see("one")) == {"file": "after"}
    server.release("two", "../shared:/shared")
    for options in ((), ("--volume", "shared")):
        output = server.run("backup", "restore", "one", "--point", before, *options, fails=bool(options))
        assert (server.see("one"), read_tree(folder)) == (folder, {"file": "after"})
        (command,) = re.findall(r"to replace them too, run `hivemind ([^`]+)`", " ".join(output.split()))
        assert "also mounted by two" in " ".join(server.run(*shlex.split(command)).split())
        assert (server.see("one"), server.see("two"), read_tree(folder)) == (folder, folder, {"file": "before"})
        server.run("backup", "undo", "one")
        assert read_tree(folder) == {"file": "after"}


def test_a_restore_never_replaces_a_folder_of_which_the_volume_had_only_a_part(start):
    server = start()
    project, server.machine = server.root / "one", "machine-1"
    server.init("--schedule", "off")
    write_tree(project, {"app.db": "old", "notes": "mine"})
    server.release("one", "./app.db:/shared")
    server.see("one").write_text("before")
    before = server.read("backup", "run", "one")[0]["point"]
    volume = server.find_volume("one")
    server.run("volume", "share", volume, "-n", "one", "--yes")
    server.see("one").write_text("after")
    restore = ("backup", "restore", "one", "--point", before)
    assert "expected a host path of recovery point" in server.run(*restore, "--host-path", project, fails=True)
    (command,) = re.findall(r"`hivemind (stack clone [^`]+)`", " ".join(server.run(*restore).split()))
    server.run("node", "label", server.cluster.node(1).name, "hivemind.unguarded=earlier")
    server.run(*shlex.split(command.replace("NAME", "earlier")))
    assert [each.read_text() for each in (project / "app.db", project / "notes")] == ["after", "mine"]
    assert server.see("earlier").read_text() == "before"


def test_backups_follow_a_shared_folder_that_was_moved(start):
    server = start()
    server.machine = "machine-1"
    server.init("--schedule", "off")
    write_tree(server.root / "media", {"movies/film": "film"})
    server.release("one", "../media:/shared")
    server.run("backup", "set", "one", "--exclude", "media:*.tmp")
    server.run("volume", "share", "media", "-n", "one")
    server.release("two", "../media/movies:/shared:ro")
    for old, new in (("media", "library"), ("library", "media")):
        folder = (server.root / old).rename(server.root / new)
        server.release("one", f"../{new}:/shared")
        server.release("two", f"../{new}/movies:/shared:ro")
        server.read("backup", "run", "one")
        status = server.get_status("one")
        assert (status["settings"]["include"], status["settings"]["exclude"]) == ([str(folder)], [f"{folder}:*.tmp"])
        assert (status["unprotected"], server.see("one")) == ([], folder)
        assert [each["name"] for each in server.get_status("two")["unprotected"]] == [f"{new}.movies"]


def test_a_sync_preserves_the_files_of_a_folder_that_was_moved_out_of_its_parent(start, monkeypatch):
    server = start()
    project = server.root / "one"
    write_tree(project, {"data/db/rows": "rows", "data/in/up/photo": "photo", "data/old": "old"})
    monkeypatch.chdir(project)
    server.release("one", "./data:/d")
    server.release("one", "./data/db:/d/db", "./data/in/up:/up")
    (project / "data/in/up").rename(project / "uploads")
    (project / "data/in").rmdir()
    server.release("one", "./data/db:/d/db", "./uploads:/up")
    (project / "data/old").unlink()
    refusal = server.release("one", "./data:/d", "./uploads:/up", fails=True)
    assert ("./data/old" in refusal, "photo" in refusal) == (True, False)
    server.follow(refusal.partition("to leave them")[0], "stack deploy")
    assert "photo" not in server.run("stack", "deploy", "one", "--overwrite", "./data")
    assert read_tree(server.see("one", "/d")) == {"db/rows": "rows", "in/up/photo": "photo"}


def test_a_new_folder_is_placed_on_the_node_that_its_service_needs(start):
    server = start(nodes=2)
    write_tree(server.root / "one", {"files/photo": "local"})
    other = server.cluster.node(2).name
    service = {"image": "busybox:local", "pull_policy": "never", "command": ["sleep", "99999"]}
    service |= {"volumes": ["./files:/shared"], "deploy": {"placement": {"constraints": [f"node.hostname == {other}"]}}}
    server.release("one", top={"services": {"web": service}})
    assert (server.state.volumes["one/files"].node_id, read_tree(server.see("one"))) == (other, {"photo": "local"})


def test_a_host_path_that_is_spelled_relatively_stays_on_its_node(start):
    server = start(nodes=2)
    write_tree(server.root / "media", {"film": "written"})
    server.release("one", f"{server.root}/media:/shared")
    (task,) = server.state.list_app_tasks("one/web")
    server.machine = f"machine-{2 if task.node_id == server.cluster.node(1).name else 1}"
    server.release("one", "../media:/shared")
    assert server.state.volumes["one/media"].node_id == task.node_id


def copy_shared_projects(server):
    """Let two stacks share a folder, copy all projects, and return the old folder and the refusal of the copy."""
    server.machine = "machine-1"
    write_tree(old := server.root / "media", {"film": "film"})
    server.release("one", "../media:/shared")
    server.run("volume", "share", "media", "-n", "one")
    server.release("two", "../media:/shared")
    assert "in place" not in server.release("one", "../media:/shared")
    server.root = shutil.copytree(server.root, server.root.with_name("copied"))
    return old, server.release("one", "../media:/shared", fails=True)


def test_copied_projects_keep_using_the_shared_folder_only_on_confirmation(start):
    server = start()
    old, refusal = copy_shared_projects(server)
    server.follow(refusal, "volume bind")
    for _ in range(2):
        assert f"the services use {old} on node" in " ".join(server.release("one", "../media:/shared").split())
    assert server.see("one") == old
    server.run("volume", "bind", "moved", "../media", "-n", "one", "--create")
    server.release("one", "../media:/shared")
    server.run("volume", "share", "moved", "-n", "one")
    assert server.see("one") == server.root / "media"


def test_the_stacks_move_to_a_copy_of_their_shared_folder_and_stay_there_in_a_rollback(start):
    server = start()
    old, refusal = copy_shared_projects(server)
    server.follow(refusal, "volume separate")
    server.release("one", "../media:/shared")
    server.follow(server.release("two", "../media:/shared", fails=True), "volume separate")
    server.release("two", "../media:/shared", command=("sleep", "88888"))
    shutil.rmtree(old.parent)
    server.run("stack", "rollback", "two")
    assert "in place" not in server.release("one", "../media:/shared")
    assert [server.see("one"), server.see("two")] == [server.root / "media"] * 2


def test_another_machine_or_a_clone_without_the_files_can_use_a_shared_folder(start):
    server = start()
    old, _ = copy_shared_projects(server)
    for words in (("init",), ("remote", "add", "origin", "https://git.example/team/one")):
        subprocess.run(["git", *words], cwd=server.root / "one", check=True, capture_output=True)
    server.machine = "laptop"
    server.release("one", "../media:/shared")
    server.machine = "machine-1"
    (server.root / "media/film").rename(server.root / "media/.gitkeep")
    server.release("one", "../media:/shared")
    assert server.see("one") == old


def test_earlier_versions_can_use_a_shared_folder_that_was_moved_twice(start):
    server = start()
    server.machine = "machine-1"
    write_tree(server.root / "media", {"movies/film": "film"})
    server.release("one", "../media:/shared", "../media/movies:/movies")
    server.run("volume", "share", "media", "-n", "one")
    for old, new in (("media", "library"), ("library", "films")):
        folder = (server.root / old).rename(server.root / new)
        server.release("one", f"../{new}:/shared", f"../{new}/movies:/movies", command=("sleep", str(len(new) * 9999)))
    server.run("stack", "rollback", "one", "--to", "1")
    assert (server.see("one"), server.see("one", "/movies")) == (folder, folder / "movies")
    server.machine = "laptop"
    server.release("one", "../media:/shared", command=("sleep", "77777"))
    assert (server.see("one"), (server.root / "media").exists()) == (folder, False)


@pytest.mark.parametrize("outer", [(), ("./data:/d",)])
def test_edits_of_a_folder_that_was_moved_out_of_its_parent_are_copied(start, monkeypatch, outer):
    server = start()
    write_tree(
        project := server.root / "one", {"data/in/up/logo": "old", "data/in/up/unused": "old", "data/a.db": "old"}
    )
    monkeypatch.chdir(project)
    server.release("one", "./data:/d", "./data/in/up:/up", "./data/a.db:/a.db")
    write_tree(live := server.see("one", "/up"), {"photo": "written"})
    (project / "data/in/up").rename(project / "uploads")
    (project / "data/a.db").rename(project / "b.db")
    (project / "data/in").rmdir()
    server.release("one", "./uploads:/up", "./b.db:/a.db")
    write_tree(project, {"uploads/logo": "edited", "uploads/new/icon": "added"})
    (project / "uploads/unused").unlink()
    refusal = server.release("one", *outer, "./uploads:/up", "./b.db:/a.db", fails=True)
    assert "./uploads/unused" in refusal
    server.follow(refusal.partition("to leave them")[0], "stack deploy")
    assert read_tree(live) == {"logo": "edited", "new/icon": "added", "photo": "written"}
    assert server.see("one", "/a.db").read_text() == "old"


def test_a_new_volume_is_filled_from_a_folder_that_is_bound_to_a_subpath(start):
    server = start()
    write_tree(server.root / "one", {"uploads/logo": "logo"})
    server.run("volume", "bind", "files", "./uploads", "--subpath", "in/up", "--create", "-n", "one")
    server.release("one", "./uploads:/up")
    assert read_tree(server.see("one", "/up")) == {"logo": "logo"}


def move_folder_to_another_project(server: Server) -> tuple[Path, Path]:
    """Deploy a project that writes to `./data`, move that folder to a second project, and return both paths."""
    server.machine = "machine-1"
    write_tree(old := server.root / "one/data", {"seed": "seed"})
    server.release("one", db=["./data:/shared"])
    write_tree(server.see("one", service="db"), {"rows": "written"})
    (server.root / "two").mkdir()
    return old, old.rename(server.root / "two/data")


def test_a_folder_that_was_moved_to_another_project_gets_its_data_by_the_advice(start):
    server = start()
    server.init("--schedule", "off")
    old, new = move_folder_to_another_project(server)
    assert "remove its mounts from that stack" in " ".join(server.release("two", "./data:/shared", fails=True).split())
    server.release("one")
    refusal = " ".join(server.release("two", "./data:/shared", fails=True).split())
    assert f"move {new} back to {old}," in refusal
    new.rename(old)
    server.follow(refusal, "volume share")
    old.rename(new)
    server.release("two", "./data:/shared")
    assert read_tree(server.see("two")) == {"seed": "seed", "rows": "written"}

    server.follow(server.run("backup", "run", "one", fails=True).partition("Error:")[2], "backup set")
    server.run("backup", "run", "one")
    assert server.list_alerts() == []


def test_a_shared_folder_becomes_a_local_volume_as_the_failure_impact_advises(start, tmp_path):
    server = start()
    server.machine = "machine-1"
    write_tree(folder := server.root / "one/data", {"rows": "written"})
    server.release("one", "./data:/shared")
    server.run("volume", "share", "data", "-n", "one")
    server.see("one")

    def read_remedy() -> str:
        (fate,) = (each for each in server.read("stack", "survival", "one")["fates"] if each["name"] == "web")
        return fate["remedy"]

    assert "copy its files to a new volume" in read_remedy()
    assert "volume restore files files.tar.gz" in " ".join(server.follow(read_remedy(), "help").split())
    server.run("stack", "stop", "one")
    subprocess.run(["tar", "-czf", tmp_path / "files.tar.gz", "-C", folder, "."], check=True)
    server.run("volume", "create", "files", "-n", "one")
    server.run("volume", "restore", "files", tmp_path / "files.tar.gz", "-n", "one")
    server.release("one", "files:/shared", top={"volumes": {"files": {}}})
    server.run("volume", "rm", "data", "-n", "one")
    assert read_tree(folder) == {"rows": "written"}
    assert (server.state.volumes["one/files"].type, read_tree(server.see("one"))) == ("local", {"rows": "written"})
    assert "three nodes" in read_remedy()


def test_a_volume_that_becomes_external_is_kept_without_a_warning(start):
    """The dry run that precedes a deploy with folders does not send the project's files."""
    server = start()
    write_tree(server.root / "one", {"data/seed": "seed"})
    mounts = ("./data:/shared", "rows:/rows")
    server.release("one", *mounts, top={"volumes": {"rows": {}}})
    assert "external" not in server.release("one", *mounts, top={"volumes": {"rows": {"external": True}}})
    server.run("stack", "rm", "one", "--volumes")
    assert list(server.state.volumes) == ["one/rows"]
