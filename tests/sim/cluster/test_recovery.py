"""Tests `stack recover` for each kind of data and each kind of loss, with and without backups.

One stack mixes all kinds of data. The user types only what Hivemind advises. Simulated nodes have no PostgreSQL, so
its sources are enumerated in `tests/api/test_stack_recovery.py`, and `tests/e2e/test_partial_loss.py` runs a real one.
"""

import json
import re
import shlex
import shutil
import time
from unittest.mock import AsyncMock

import pytest
import yaml
from click.testing import CliRunner

from hivemind.cli.main import cli
from runtime.volumes.data import VolumeData
from runtime.volumes.results import VolumeBusy
from tests.sim.cluster.test_backup_policy import Owner
from tests.sim.cluster.test_build_method import start_git_site as start_git_site
from tests.support.leaders import wait_all_voting
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
KINDS = ("plain", "replicated", "path")
SERVICE = {"image": "busybox:local", "pull_policy": "never", "command": ["sleep", "99999"]}
_MAX_STEPS = 5


class MixedStack(Owner):
    """The stack `shop` has a service for each kind of data, and the volume `intact` on node 1.

    The other data starts on node 2. The replicated volume, which never fails over by itself, has its replica on node
    `replica`. Each volume has the file `version`.
    """

    def __init__(self, cluster, home, *, replica, has_backups):
        super().__init__(cluster, home)
        wait_all_voting(cluster)
        self.faults, self.path = Faults(cluster), home / "srv/media"
        self.path.mkdir(parents=True)
        name = self.get_name
        self.run("volume", "create", "intact", "--node", name(1), "-n", "shop")
        self.run("volume", "create", "plain", "--node", name(2), "-n", "shop")
        self.run("volume", "create", "path", "--type", "hostpath", "--path", self.path, "--node", name(2), "-n", "shop")
        self.run("volume", "create", "replicated", "--node", name(2), "--pooled", "--failover", "manual", "-n", "shop")
        self.release("old")
        self.run("node", "maintenance", other := name(4 - replica), "--no-drain")
        self.run("volume", "update", "replicated", "--copies", 2, "-n", "shop")
        wait_until(lambda: self.read_volume("replicated")["replication"]["ready"] == 2, 60, "the replica", poll_s=2)
        self.run("node", "activate", other)
        self.write("saved")
        if has_backups:
            self.init("--schedule", "off")
            self.run("backup", "set", "shop", "--include", self.path)
            self.run("backup", "run", "shop")
        self.release("new")
        self.write("newest")
        time.sleep(6)

    def release(self, version):
        volumes = {each: {"external": True} for each in ("intact", *KINDS)}
        services = {
            each: SERVICE | {"volumes": [f"{each}:/data"], "environment": {"KIND": each, "RELEASE": version}}
            for each in volumes
        }
        (self.home / "compose.yaml").write_text(yaml.safe_dump({"services": services, "volumes": volumes}))
        self.run("stack", "deploy", "-f", self.home / "compose.yaml", "shop")

    def get_name(self, number):
        return self.cluster.node(number).name

    def read_volume(self, name):
        return self.read("volume", "info", name, "-n", "shop")

    def map_processes(self):
        return {each.env["KIND"]: each for each in self.cluster.list_running() if "KIND" in each.env}

    def locate_data(self, kind):
        return self.path if kind == "path" else self.map_processes()[kind].volumes["/data"]

    def write(self, version):
        for kind in self.map_processes():
            (self.locate_data(kind) / "version").write_text(version)

    def read_versions(self):
        files = {kind: self.locate_data(kind) / "version" for kind in self.map_processes()}
        return {kind: file.read_text() if file.exists() else "empty" for kind, file in files.items()}

    def lose(self, *numbers):
        for number in numbers:
            self.faults.power_off(number)
        if 2 in numbers:
            # Simulated nodes share one file system.
            (self.path / "version").unlink()

    def wait_lost(self, number):
        def is_lost():
            return self.read("node", "info", self.get_name(number))["status"] == "lost"

        wait_until(is_lost, 120, "the loss of the node", poll_s=3)
        time.sleep(20)

    def recover_quorum(self):
        """Make node 1 the only voter, and return the commands that `admin recover` prints."""
        survivor = self.cluster.node(1)
        survivor.sigterm()
        done = CliRunner().invoke(cli, ["admin", "recover", "--from", str(survivor.data_dir), "--yes"])
        assert done.exit_code == 0, done.output
        survivor.start()
        self.cluster.wait_ready([1])
        return [shlex.split(line, comments=True)[1:] for line in re.findall(r"(?m)^ +hivemind .*", done.output)]

    def follow_advice(self):
        """Follow the first step until none is left, or until it needs a lost machine. Return the remaining steps."""
        seen = []
        while steps := self.read("stack", "info", "shop")["next_steps"]:
            if steps[0]["person"] == "provide_node":
                break
            assert steps[0] not in seen, f"the advice loops: {steps[0]}"
            assert len(seen) < _MAX_STEPS
            seen.append(steps[0])
            assert "--yes" in self.run(*steps[0]["command"], fails=True)
            done = self.cluster.cli(self.at, *steps[0]["command"], "--yes")
            assert done.returncode == 0 or "not recovered: " in done.stderr, done.stdout + done.stderr
        return steps


def expect_versions(lost, replica, has_backups):
    """Return the newest version that each kind of data has on a remaining node or in a backup, if it has any."""
    fallback = "saved" if has_backups else None
    best = dict.fromkeys(KINDS, fallback if 2 in lost else "newest") | {"intact": "newest"}
    if replica not in lost:
        best["replicated"] = "newest"
    return {kind: version for kind, version in best.items() if version is not None}


@pytest.mark.soak_after(3)
@pytest.mark.parametrize("has_backups", [True, False], ids=["backups", "no-backups"])
@pytest.mark.parametrize(
    ("lost", "replica"),
    [
        pytest.param((2,), 3, id="writer"),
        pytest.param((3,), 3, id="replica"),
        pytest.param((2, 3), 1, id="quorum"),
        pytest.param((2, 3), 3, id="quorum-and-replica"),
    ],
)
def test_the_suggested_command_recovers_only_the_newest_lost_data(simulate, tmp_path, lost, replica, has_backups):
    shop = MixedStack(simulate(nodes=3, seed=1), tmp_path, replica=replica, has_backups=has_backups)
    expected, intact = expect_versions(lost, replica, has_backups), shop.map_processes()["intact"]
    shop.lose(*lost)
    if len(lost) == 1:
        shop.wait_lost(lost[0])
        if has_backups:
            # The newest recovery point then lacks the lost data.
            shop.run("backup", "run", "shop", fails=2 in lost)
    else:
        commands = shop.recover_quorum()
        assert commands.count(["stack", "recover", "shop"]) == len(expected) - 1
        shop.run("stack", "recover", "shop", "--dry-run")
    for kind in {"plain", "replicated"}.intersection(expected) if 2 in lost else ():
        volume = shop.read_volume(kind)
        assert "`hivemind stack recover shop`" in volume["message"]
        assert volume["next_steps"][0]["command"] == ["stack", "recover", "shop"]

    remaining = shop.follow_advice()
    wait_until(lambda: shop.read_versions() == expected, 60, "the services", poll_s=2)
    assert shop.map_processes()["intact"] is intact
    assert {each.env["RELEASE"] for each in shop.map_processes().values()} == {"new"}
    assert bool(remaining) == (len(expected) <= len(KINDS))
    if remaining:
        assert "no usable source" in shop.run("stack", "recover", "shop", "--yes", fails=True)
        for step in remaining[1:]:
            shop.run(*step["command"])
        wait_until(lambda: "empty" in shop.read_versions().values(), 60, "the start on an empty volume", poll_s=2)
    else:
        assert "no lost data" in shop.run("stack", "recover", "shop")


def test_an_undo_restores_the_replaced_data_that_is_reachable(simulate, tmp_path):
    shop = MixedStack(simulate(nodes=3, seed=1), tmp_path, replica=3, has_backups=True)
    shop.lose(2)
    shop.wait_lost(2)
    plan = shop.run("backup", "restore", "shop", "--dry-run")
    assert "replaces the intact, newer data of intact" in plan
    assert "Volume replicated has newer data in a replica" in plan
    assert "`hivemind stack recover shop`" in plan
    assert "expected a volume" in shop.run("backup", "restore", "shop", "--volume", "nothing", fails=True)

    untouched = shop.read_volume("replicated")["node_id"]
    shop.run("backup", "restore", "shop", "--volume", "intact", "--volume", "plain")
    assert shop.read_versions() == {"intact": "saved", "plain": "saved"}
    assert shop.read_volume("replicated")["node_id"] == untouched
    assert "volume plain keeps the restored data" in shop.run("backup", "undo", "shop")
    assert shop.read_versions() == {"intact": "newest", "plain": "saved"}

    (shop.locate_data("intact") / "version").write_text("later")
    stale = json.loads(shop.run("stack", "recover", "shop", "--dry-run", "-o", "json"))
    assert {each["name"]: each["source"] for each in stale["data"]} == {
        "replicated": "replica",
        str(shop.path): "point",
    }
    shop.run("stack", "recover", "shop", "--yes")
    shop.write("recovered")
    assert "unreachable" in shop.run("backup", "undo", "shop", fails=True)
    shop.faults.heal_all()
    wait_until(
        lambda: (
            "--number" not in (done := shop.cluster.cli(1, "backup", "undo", "shop")).stderr and not done.returncode
        ),
        120,
        "the undo",
        poll_s=5,
    )
    assert shop.read_versions() == {
        "intact": "recovered",
        "plain": "recovered",
        "path": "recovered",
        "replicated": "newest",
    }


def test_missing_data_comes_from_the_newer_of_a_volume_backup_and_a_recovery_point(simulate, tmp_path):
    shop = Owner(simulate(nodes=1), tmp_path)
    shop.deploy("shop", uploads=1, rows=1, cache=1)
    names = ("uploads", "rows", "cache")

    def write(version):
        for process in shop.cluster.list_running():
            (process.volumes["/data"] / "version").write_text(version)
        time.sleep(5)

    def back_up_volume(name):
        (target := tmp_path / name).mkdir()
        options = ("--volume", name, "--schedule", "@yearly", "--directory", target, "-n", "shop")
        shop.run("volume", "backup-schedule", "create", name, *options)
        shop.run("volume", "backup-schedule", "run", name, "-n", "shop", "--wait")

    write("first")
    back_up_volume("rows")
    write("second")
    shop.init("--schedule", "off")
    shop.run("backup", "run", "shop")
    write("third")
    back_up_volume("uploads")
    write("fourth")
    for name in names[:2]:
        shop.run("stop", name, "-n", "shop")
        shutil.rmtree(shop.locate(name))
        (key,) = (each for each in shop.cluster.node(1).engine.volumes if f"-{name}-IN-" in each)
        del shop.cluster.node(1).engine.volumes[key]
        shop.cluster.cli(1, "start", name, "-n", "shop", "--detach")

    def list_advice():
        return [each["message"] for each in shop.read("alert", "ls") if each["kind"] == "volume-missing"]

    wait_until(lambda: len(list_advice()) == 2, 120, "the alerts", poll_s=5)
    assert {each.split("`")[1] for each in list_advice()} == {"hivemind stack recover shop"}
    shop.run("stack", "recover", "shop", "--yes")
    found = {name: (shop.locate(name) / "version").read_text() for name in names}
    assert found == {"uploads": "third", "rows": "second", "cache": "fourth"}
    assert (len(shop.cluster.list_running()), list_advice()) == (3, [])


def test_a_bind_mount_and_a_volume_of_one_service_are_recovered_on_one_node(simulate, tmp_path):
    shop = Owner(cluster := simulate(nodes=3, seed=1), tmp_path)
    wait_all_voting(cluster)
    (path := tmp_path / "srv/media").mkdir(parents=True)
    shop.run("volume", "create", "uploads", "--node", cluster.node(2).name, "-n", "shop")
    web = SERVICE | {"volumes": ["uploads:/data", f"{path}:/media"]}
    (tmp_path / "project").mkdir()
    file = tmp_path / "project/compose.yaml"
    file.write_text(yaml.safe_dump({"services": {"web": web}, "volumes": {"uploads": {"external": True}}}))
    shop.run("stack", "deploy", "-f", file, "shop")
    for folder in (path, cluster.list_running()[0].volumes["/data"]):
        (folder / "version").write_text("saved")
    shop.init("--schedule", "off")
    shop.run("backup", "set", "shop", "--include", path)
    shop.run("backup", "run", "shop")
    Faults(cluster).power_off(2)
    (path / "version").unlink()
    (step,) = wait_until(lambda: shop.read("stack", "info", "shop")["next_steps"], 120, "the advice", poll_s=5)
    shop.run("node", "rm", cluster.node(2).name, "--force")

    assert f"Host path {path}" in shop.run(*step["command"], "--yes")
    (process,) = cluster.list_running()
    assert [(each / "version").read_text() for each in (path, process.volumes["/data"])] == ["saved"] * 2
    assert shop.read("stack", "info", "shop")["next_steps"] == []
    assert shop.read("backup", "run", "shop")[0]["status"] == "succeeded"


class PinnedStack(Owner):
    """The stack `shop`, whose service `web` has `mounts` and a constraint that only node 2 matches."""

    def __init__(self, cluster, home, constraint, mounts):
        super().__init__(cluster, home)
        wait_all_voting(cluster)
        self.names, self.path = {each: cluster.node(each).name for each in (1, 2, 3)}, home / "srv/media"
        self.path.mkdir(parents=True)
        (home / "project").mkdir()
        self.mounts = [{"volume": "uploads:/data", "path": f"{self.path}:/media"}[each] for each in mounts]
        self.run("node", "label", self.names[2], "disk=ssd")
        for number in (1, 3):
            self.run("node", "label", self.names[number], "role=edge")
        self.release(constraint.format(self.names[2]))
        for file in self.list_files():
            file.write_text("saved")
        self.init("--schedule", "off")
        if "path" in mounts:
            self.run("backup", "set", "shop", "--include", self.path)
        self.run("backup", "run", "shop")
        self.faults = Faults(cluster)
        self.faults.power_off(2)
        (self.path / "version").unlink(missing_ok=True)
        wait_until(self.list_steps, 120, "the advice", poll_s=5)
        time.sleep(20)

    def release(self, constraint):
        web = SERVICE | {"volumes": self.mounts, "deploy": {"placement": {"constraints": [constraint]}}}
        file = self.home / "project/compose.yaml"
        file.write_text(yaml.safe_dump({"services": {"web": web}, "volumes": {"uploads": {}}}))
        self.run("stack", "deploy", "-f", file, "shop")

    def list_steps(self):
        return self.read("stack", "info", "shop")["next_steps"]

    def list_files(self):
        (process,) = self.cluster.list_running()
        return [(self.path if "/media" in each else process.volumes["/data"]) / "version" for each in self.mounts]

    def check_recovered(self):
        assert {each.read_text() for each in self.list_files()} == {"saved"}
        assert self.list_steps() == []


@pytest.mark.soak_after(1)
@pytest.mark.parametrize(
    ("constraint", "mounts"),
    [
        ("node.labels.disk == ssd", ["volume", "path"]),
        ("node.labels.disk == ssd", ["path"]),
        ("node.labels.role != edge", ["volume"]),
    ],
)
def test_a_recovery_waits_for_the_label_that_its_service_needs_and_can_be_undone(
    simulate, tmp_path, constraint, mounts
):
    shop = PinnedStack(simulate(nodes=3, seed=1), tmp_path, constraint, mounts)
    assert "no backup of" not in shop.cluster.cli(1, "status").stderr
    label, recover = shop.list_steps()
    refusal = shop.run(*recover["command"], "--yes", fails=True)
    assert f"hivemind {shlex.join(label['template'])}" in refusal
    assert "No replica or backup" not in refusal
    assert shop.list_steps() == [label, recover]

    shop.run(*(word.replace(shop.names[1], shop.names[3]) for word in label["template"]))
    assert shop.list_steps() == [recover]
    shop.run(*recover["command"], "--yes")
    shop.check_recovered()
    if "path" not in mounts:
        return

    (alert,) = (each for each in shop.read("alert", "ls") if each["kind"] == "host-path-split")
    assert f"on node {shop.names[2]} stay there" in alert["message"]
    assert "unreachable" in shop.run("backup", "undo", "shop", fails=True)
    shop.faults.heal_all()
    wait_until(lambda: shop.read("backup", "restores", "shop")[0]["undo_until"], 120, "the node's return", poll_s=5)
    for number in (2, 3):
        shop.run("backup", "undo", "shop")
        wait_until(lambda: len(shop.cluster.list_running()) == 1, 60, "one replica", poll_s=2)
        assert {each["node_id"] for each in shop.read("ps", "-n", "shop")} == {shop.names[number]}
        shop.check_recovered()


def test_the_error_for_a_service_pinned_to_the_lost_node_names_the_node_of_its_data(simulate, tmp_path):
    shop = PinnedStack(simulate(nodes=3, seed=1), tmp_path, "node.hostname == {}", ["volume", "path"])
    (recover,) = shop.list_steps()
    output = shop.run(*recover["command"], "--yes")
    (node,) = set(re.findall(r"change it to allow node ([^,]+), then deploy", output))
    shop.release(f"node.hostname == {node}")
    shop.check_recovered()


@pytest.mark.parametrize("has_backups", [True, False], ids=["backups", "no-backups"])
@pytest.mark.parametrize("kind", ["bind", "volume"])
def test_a_host_path_deleted_on_a_running_node_is_reported_as_lost(simulate, tmp_path, kind, has_backups):
    shop = Owner(simulate(nodes=1), tmp_path)
    (path := tmp_path / "srv/media").mkdir(parents=True)
    (path / "version").write_text("saved")
    (tmp_path / "project").mkdir()
    web = SERVICE | {"volumes": [f"{path}:/media" if kind == "bind" else "media:/media"]}
    project = {"services": {"web": web, "other": SERVICE}}
    if kind == "volume":
        shop.run("volume", "create", "media", "--type", "hostpath", "--path", path, "-n", "shop")
        project["volumes"] = {"media": {"external": True}}
    (file := tmp_path / "project/compose.yaml").write_text(yaml.safe_dump(project))
    shop.run("stack", "deploy", "-f", file, "shop")
    if has_backups:
        shop.init("--schedule", "off")
        shop.run("backup", "set", "shop", "--include", path)
        shop.run("backup", "run", "shop")
    shop.run("stop", "web", "-n", "shop")
    (other,) = shop.cluster.list_running()
    shutil.rmtree(path)
    time.sleep(5)
    shop.cluster.cli(1, "start", "web", "-n", "shop", "--detach")

    step = shop.read("stack", "info", "shop")["next_steps"][0]
    if has_backups:
        shop.run(*step["command"], "--yes")
        assert (path / "version").read_text() == "saved"
    else:
        assert "create the path again" in step["text"]
        assert "no usable source" in shop.run("stack", "recover", "shop", "--yes", fails=True)
        path.mkdir()
    wait_until(lambda: len(shop.cluster.list_running()) == 2, 120, "the service", poll_s=2)
    assert other in shop.cluster.list_running()
    assert "no lost data" in shop.run("stack", "recover", "shop")


@pytest.mark.soak_after(1)
@pytest.mark.parametrize("deploys_in_outage", [False, True])
def test_a_recovered_project_folder_gets_the_files_of_later_deploys(simulate, tmp_path, monkeypatch, deploys_in_outage):
    shop = Owner(cluster := simulate(nodes=3, seed=1), tmp_path)
    wait_all_voting(cluster)
    (folder := tmp_path / "project/content").mkdir(parents=True)
    monkeypatch.chdir(folder.parent)
    web = SERVICE | {"volumes": ["./content:/data"]}
    (folder.parent / "compose.yaml").write_text(yaml.safe_dump({"name": "shop", "services": {"web": web}}))
    shop.init("--schedule", "off")
    for name in ("first", "second"):
        (folder / name).write_text(name)
        shop.run("stack", "deploy", "shop")
        shop.run("backup", "run", "shop")
        time.sleep(5)
    (newest, _) = sorted((each["id"] for each in shop.read("backup", "ls", "shop")), reverse=True)
    (manifest,) = shop.target.rglob(f"points/shop.{newest}")
    if not deploys_in_outage:
        manifest.unlink()
    home = shop.read("volume", "info", "content", "-n", "shop")["node_id"]
    lost, shop.at, _ = sorted((1, 2, 3), key=lambda number: cluster.node(number).name != home)
    Faults(cluster).power_off(lost)
    time.sleep(40)
    if deploys_in_outage:
        (folder / (name := "third")).write_text(name)
        web["environment"] = {"RELEASE": name}
        (folder.parent / "compose.yaml").write_text(yaml.safe_dump({"name": "shop", "services": {"web": web}}))
        assert "a deploy would fail" in shop.cluster.cli(shop.at, "stack", "diff", "shop").stderr
        refusal = shop.run("stack", "deploy", "shop", fails=True)
        shop.run(*shlex.split(re.search(r"to deploy without them, run `hivemind (.*?)`", refusal)[1]), "--detach")

    output = shop.run("stack", "recover", "shop", "--yes")
    assert (f"recovery point {newest} of stack shop was skipped" in output) != deploys_in_outage
    (step,) = wait_until(lambda: shop.read("stack", "info", "shop")["next_steps"], 120, "the advice", poll_s=5)
    assert step["text"] in output
    shop.run(*step["command"])
    (process,) = cluster.list_running()
    assert (process.volumes["/data"] / name).read_text() == name
    assert shop.read("stack", "info", "shop")["next_steps"] == []


@pytest.mark.soak_after(1)
@pytest.mark.parametrize("outage_s", [40, 400], ids=["retried", "failed"])
@pytest.mark.parametrize("ending", ["recovery", "return"])
def test_a_push_is_not_deployed_without_the_files_of_a_lost_folder(tmp_path, ending, outage_s):
    with start_git_site(tmp_path / "cluster", nodes=3) as (cluster, repository):
        wait_all_voting(cluster)
        shop, web = Owner(cluster, tmp_path), SERVICE | {"volumes": ["./content:/data"]}
        files = {"compose.yaml": yaml.safe_dump({"services": {"web": web}}), "content/first": "first"}
        repository.push(files)
        shop.run("stack", "deploy", "shop", "--repository", "https://git.test/shop")
        shop.init("--schedule", "off")
        shop.run("backup", "run", "shop")
        home = shop.read("volume", "info", "content", "-n", "shop")["node_id"]
        lost, shop.at, _ = sorted((1, 2, 3), key=lambda number: cluster.node(number).name != home)
        outage, first = Faults(cluster).power_off(lost), shop.read("stack", "info", "shop")["source"]["commit_hash"]
        time.sleep(40)
        repository.push(files | {"content/second": "second"})
        shop.run("pipeline", "trigger", "shop", "-n", "shop")
        time.sleep(outage_s)
        assert shop.read("stack", "info", "shop")["source"]["commit_hash"] == first

        if ending == "recovery":
            shop.run("stack", "recover", "shop", "--yes")
        else:
            outage.heal()
        time.sleep(120)
        steps = shop.read("stack", "info", "shop")["next_steps"]
        assert len(steps) == (outage_s == 400)
        for step in steps:
            assert "content cannot be copied to volume content" in shop.run("stack", "info", "shop")
            shop.run(*step["template"])
        (process,) = cluster.list_running()
        assert (process.volumes["/data"] / "second").read_text() == "second"
        stack = shop.read("stack", "info", "shop")
        assert (stack["source"]["commit_hash"] != first, stack["next_steps"]) == (True, [])


def test_a_git_stack_is_not_in_sync_while_its_recovered_folder_lacks_a_commit(tmp_path):
    with start_git_site(tmp_path / "cluster", nodes=3) as (cluster, repository):
        wait_all_voting(cluster)
        shop, web = Owner(cluster, tmp_path), SERVICE | {"volumes": ["./content:/data"]}
        files = {"compose.yaml": yaml.safe_dump({"services": {"web": web}}), "content/first": "first"}
        repository.push(files)
        shop.run("stack", "deploy", "shop", "--repository", "https://git.test/shop")
        shop.init("--schedule", "off")
        shop.run("backup", "run", "shop")
        repository.push(files | {"content/second": "second"})
        shop.run("pipeline", "trigger", "shop", "-n", "shop", "--follow")
        home = shop.read("volume", "info", "content", "-n", "shop")["node_id"]
        lost, shop.at, _ = sorted((1, 2, 3), key=lambda number: cluster.node(number).name != home)
        Faults(cluster).power_off(lost)
        time.sleep(40)

        def compare():
            (process,) = cluster.list_running()
            return (process.volumes["/data"] / "second").exists(), "in sync" in shop.run("stack", "ls")

        shop.run("stack", "recover", "shop", "--yes")
        assert compare() == (False, False)
        shop.run("pipeline", "trigger", "shop", "-n", "shop", "--follow")
        assert compare() == (True, True)


@pytest.mark.parametrize("cause", ["missing", "busy"])
def test_a_deploy_does_not_skip_the_edits_for_an_unavailable_volume(simulate, tmp_path, monkeypatch, cause):
    shop = Owner(simulate(nodes=1), tmp_path)
    (folder := tmp_path / "project/content").mkdir(parents=True)
    monkeypatch.chdir(folder.parent)
    project = {"name": "shop", "services": {"web": SERVICE | {"volumes": ["./content:/data"]}}}
    (folder.parent / "compose.yaml").write_text(yaml.safe_dump(project))
    (folder / "first").write_text("first")
    shop.run("stack", "deploy", "shop")
    if cause == "busy":
        monkeypatch.setattr(VolumeData, "sync", AsyncMock(side_effect=VolumeBusy("it is being moved")))
    else:
        shop.run("stop", "web", "-n", "shop")
        volumes = shop.cluster.node(1).engine.volumes
        (key,) = (each for each in volumes if "-content-IN-" in each)
        del volumes[key]
        wait_until(lambda: shop.read("volume", "info", "content", "-n", "shop")["next_steps"], 120, "advice", poll_s=5)
    (folder / "second").write_text("second")
    assert "--keep ./content" in shop.run("stack", "deploy", "shop", fails=True)
    assert "are not copied" in shop.run("stack", "deploy", "shop", "--keep", "./content", "--detach")


def test_a_recovery_without_a_quorum_suggests_the_forced_recovery(simulate, tmp_path):
    shop = MixedStack(simulate(nodes=3, seed=1), tmp_path, replica=3, has_backups=False)
    shop.lose(2, 3)
    time.sleep(20)
    for options in ((), ("--dry-run",)):
        assert "admin recover" in shop.run("stack", "recover", "shop", *options, fails=True)


@pytest.mark.soak_after(1)
@pytest.mark.parametrize("awaited", [["db"], ["db", "files"]])
def test_a_volume_without_a_backup_blocks_only_the_services_that_need_it(simulate, tmp_path, awaited):
    shop = Owner(cluster := simulate(nodes=3, seed=1), tmp_path)
    wait_all_voting(cluster)

    def release(*names):
        for name in names[-1:] if "fresh" in names else ("rows", *names):
            shop.run("volume", "create", name, "--node", cluster.node(2).name, "-n", "shop")
        services = {
            "db": SERVICE | {"volumes": ["rows:/rows"]},
            "files": SERVICE | {"volumes": [f"{name}:/{name}" for name in names]},
            "web": SERVICE | {"depends_on": awaited},
        }
        volumes = {name: {"external": True} for name in ("rows", *names)}
        (tmp_path / "compose.yaml").write_text(yaml.safe_dump({"services": services, "volumes": volumes}))
        shop.run("stack", "deploy", "-f", tmp_path / "compose.yaml", "shop")

    def map_files():
        return {name: path / "version" for each in cluster.list_running() for name, path in each.volumes.items()}

    release("uploads")
    for file in map_files().values():
        file.write_text("saved")
    shop.init("--schedule", "off")
    shop.run("backup", "run", "shop")
    release("uploads", "fresh")
    Faults(cluster).power_off(2)
    time.sleep(60)

    assert "hivemind volume reset fresh" in shop.run("stack", "recover", "shop", "--yes", fails=True)
    if "files" in awaited:
        assert len(cluster.list_running()) == 1, "web could not start again, so it must keep running"
    else:
        wait_until(lambda: len(cluster.list_running()) == 2, 60, "db and web", poll_s=2)
    for step in shop.read("stack", "info", "shop")["next_steps"][1:]:
        shop.run(*step["command"], *["--detach"] * (step["action"] == "start"))
    if "files" in awaited:
        (step,) = shop.read("stack", "info", "shop")["next_steps"]
        shop.run(*step["template"], "--yes")
    wait_until(lambda: len(cluster.list_running()) == 3, 120, "all services", poll_s=2)
    assert [map_files()[name].read_text() for name in ("/rows", "/uploads")] == ["saved"] * 2


@pytest.mark.soak_after(2)
@pytest.mark.parametrize(
    ("history", "expected"),
    [
        ("restore", "first"),
        ("restore backup", "third"),
        ("restore backup undo", "second"),
        ("restore backup undo undo", "third"),
        ("restore backup set-clock-back undo", "second"),
    ],
)
def test_a_recovery_does_not_revive_data_that_a_restore_has_replaced(simulate, tmp_path, history, expected):
    shop = Owner(simulate(nodes=1, seed=1), tmp_path)
    shop.deploy("shop", uploads=1)
    shop.init("--schedule", "off")

    def locate():
        (process,) = shop.cluster.list_running()
        return process.volumes["/data"]

    def back_up(version):
        (locate() / "version").write_text(version)
        time.sleep(5)
        shop.run("backup", "run", "shop")

    back_up("first")
    (first,) = shop.read("backup", "ls", "shop")
    back_up("second")
    for step in history.split():
        time.sleep(5)
        if step == "backup":
            back_up("third")
        elif step == "set-clock-back":
            Faults(shop.cluster).step_clock(1, -600)
        else:
            shop.run("backup", step, "shop", *("--point", first["id"]) * (step == "restore"))
    folder = locate()
    shop.run("stop", "uploads", "-n", "shop")
    shutil.rmtree(folder)
    engine = shop.cluster.node(1).engine
    (key,) = (each for each in engine.volumes if each in str(folder))
    del engine.volumes[key]
    shop.cluster.cli(1, "start", "uploads", "-n", "shop", "--detach")
    wait_until(lambda: shop.read("volume", "info", "uploads", "-n", "shop")["next_steps"], 120, "the advice", poll_s=5)
    assert "Run `hivemind stack recover shop`" in shop.run("volume", "info", "uploads", "-n", "shop")

    shop.target.rename(away := tmp_path / "unmounted")
    assert "mount it first" in shop.run("stack", "recover", "shop", "--dry-run")
    away.rename(shop.target)
    shop.run("stack", "recover", "shop", "--yes")
    assert (locate() / "version").read_text() == expected
