"""Tests disaster recovery: restoring a lost cluster from a backup repository."""

import json
import os
import random
import re
import shutil
import time
from datetime import UTC, datetime
from functools import partial

import pytest
import trio
import yaml
from msgspec.structs import replace

from hivemind.alerting.senders import NotificationSender
from hivemind.backups import backup_run
from hivemind.node.components.wiring import NodeComponents
from hivemind.recovery import state_backups
from hivemind.terminal.notes_and_exit_codes import ExitCode
from runtime.backups.clusters import incarnations
from runtime.backups.repository.repository import Repository
from runtime.backups.repository_archive import RepositoryArchive
from runtime.databases.wal_catalog import Chunk
from runtime.stores.location import DirectoryLocation
from tests.sim.cluster.test_append_only_backups import run_offline
from tests.support.simulated.cluster import SimulatedCluster, current_node
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Site:
    """A cluster with backups. Commands go to `node`, which is the restored one after `restore`."""

    def __init__(self, cluster: SimulatedCluster, folder):
        self.cluster, self.folder, self.node, self.starts = cluster, folder, cluster.node(1), []
        cluster.programs["keep"] = self._keep
        (folder / "passphrase").write_text("correct horse battery\n")
        (folder / "repository").mkdir()
        self.kept = (str(folder / "repository"), "--passphrase-file", str(folder / "passphrase"))
        self.run("backup", "init", *self.kept)

    async def _keep(self, process):
        """Record which version starts on which data."""
        self.starts.append((process.env["NAME"], sorted(each.name for each in process.volumes["/data"].iterdir())))
        await trio.sleep_forever()

    def run(self, *words, status=0, at=None):
        done = self.cluster.cli((at or self.node).number, *words)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def get(self, noun, at=None):
        with self.cluster.client((at or self.node).number) as client:
            return client.get(f"/api/{noun}").raise_for_status().json()["data"][noun]

    def list_alerts(self, at=None):
        return sorted(each["kind"] for each in self.get("alerts", at))

    def deploy(self, stack, version=1, **keys):
        web = {"image": "busybox:local", "pull_policy": "never", "command": ["keep"], "volumes": ["data:/data"]}
        web |= {"environment": {"NAME": f"{stack} {version}"}, **keys}
        (file := self.folder / "compose.yaml").write_text(
            yaml.safe_dump({"services": {"web": web}, "volumes": {"data": {}}})
        )
        self.run("stack", "deploy", "-f", str(file), stack)

    def write(self, name):
        for process in self.cluster.list_running():
            if "/data" in process.volumes:
                (process.volumes["/data"] / name).write_text(name)

    def lose(self):
        for node in self.cluster.nodes:
            node.kill9()
            self.cluster.loop.call(node.engine.kill_all)

    def add_server(self):
        node = self.cluster.make_newcomer()
        self.cluster.nodes.append(node)
        node.number = len(self.cluster.nodes)
        return node

    def prepare(self, node, *options, status=0):
        place = ("--data-dir", str(node.data_dir), "--name", node.name)
        return self.run("admin", "restore", *self.kept, *place, *options, status=status)

    def restore(self, *options, onto=None, status=0):
        self.node = onto or self.add_server()
        output = self.prepare(self.node, *options)
        self.starts.clear()
        self.node.start()
        return output + self.run(
            "admin", "wait-restored", "--data-dir", str(self.node.data_dir), "--timeout", "20", status=status
        )


@pytest.fixture
def site(simulate, tmp_path, monkeypatch):
    monkeypatch.setattr(state_backups, "BATCH_INTERVAL_S", 2.0)
    monkeypatch.setattr(state_backups, "REPOSITORY_CHECK_INTERVAL_S", 5.0)
    site = Site(simulate(nodes=1), tmp_path)
    site.deploy("shop")
    site.write("first")
    site.run("backup", "run")
    return site


def test_three_nodes_are_restored_onto_one_and_nothing_starts_on_empty_data(simulate, tmp_path):
    site = Site(simulate(nodes=3), tmp_path)
    site.run("node", "label", site.cluster.node(3).name, "disk=ssd")
    site.deploy("shop", deploy={"placement": {"constraints": ["node.labels.disk==ssd"]}})
    site.deploy("anonymous", volumes=["/data"])
    site.deploy("cache")
    site.run("backup", "set", "cache", "--exclude", "data")
    site.write("first")
    site.run("volume", "snapshot", "data", "before", "-n", "shop")
    site.run("backup", "run")
    site.deploy("shop", 2, deploy={"placement": {"constraints": ["node.labels.disk==ssd"]}})
    site.deploy("unsaved")
    site.deploy("unsaved-anonymous", volumes=["/data"])
    site.run("user", "create", "ann", "--password", "a long password", "--role", "viewer")
    time.sleep(state_backups.BATCH_INTERVAL_S + 5)
    site.lose()

    output = site.restore(status=1)
    assert "not running: unsaved, unsaved-anonymous." in output
    assert sorted(site.starts) == [("anonymous 1", ["first"]), ("cache 1", []), ("shop 1", ["first"])]
    assert "ann" in [each["username"] for each in site.get("users")]
    assert all("unsaved" in each["resource"] for each in site.get("alerts")), site.get("alerts")
    assert "hivemind volume reset data -n unsaved" in output
    (waiting,) = set(re.findall("(?m)^unsaved: not restored.*", output))
    assert "`hivemind volume reset data -n unsaved`" in waiting
    site.run("volume", "reset", "data", "-n", "unsaved")
    wait_until(lambda: ("unsaved 1", []) in site.starts, 60, "the start on an empty volume")
    site.run("backup", "undo", "unsaved-anonymous")
    wait_until(lambda: ("unsaved-anonymous 1", []) in site.starts, 60, "the start on an empty anonymous volume")


def test_a_clone_is_not_reported_as_restored(site):
    site.run("node", "label", site.cluster.node(1).name, "hivemind.unguarded=*")
    site.run("stack", "clone", "shop", "staging")
    time.sleep(state_backups.BATCH_INTERVAL_S + 5)
    site.lose()
    assert "staging: started with empty volumes" in site.restore()


@pytest.mark.soak
def test_restoring_to_a_time_includes_a_deleted_stack_but_the_default_does_not(site):
    time.sleep(2)
    before = datetime.fromtimestamp(time.time(), UTC).isoformat()
    time.sleep(2)
    site.write("second")
    site.run("backup", "run")
    site.run("stack", "rm", "shop", "--volumes")
    time.sleep(10)
    site.lose()
    site.restore()
    assert site.get("apps") == []
    site.lose()
    site.restore("--point", before)
    assert site.starts == [("shop 1", ["first"])]


@pytest.mark.soak
def test_a_restore_to_a_time_warns_that_git_stacks_deploy_later_commits(site):
    pipeline = {"name": "shop", "namespace": "shop", "repository_url": "https://127.0.0.1:1/shop", "stack_config": {}}
    with site.cluster.client(1) as client:
        client.post("/api/cicd/pipelines", json=pipeline | {"poll_interval": "1h"}).raise_for_status()
    site.run("backup", "run")
    now = datetime.fromtimestamp(time.time() + 1, UTC).isoformat()
    site.lose()
    warning = "these stacks deploy the newest commit of their repositories: shop."
    assert warning in " ".join(site.prepare(site.add_server(), "--point", now).split())
    assert warning not in " ".join(site.prepare(site.add_server()).split())


@pytest.mark.soak
def test_one_recovery_point_id_selects_the_whole_backup_run(site):
    site.deploy("blog")
    time.sleep(20)
    site.write("second")
    (point,) = re.findall(r"\d{8}T\d{6}Z-\w+", site.run("backup", "run", "blog"))
    time.sleep(2)
    site.run("backup", "run", "shop")
    site.write("third")
    site.run("backup", "run")
    site.lose()
    site.restore("--point", point)
    assert sorted(site.starts) == [("blog 1", ["second"]), ("shop 1", ["first", "second"])]


@pytest.mark.soak
def test_both_clusters_raise_an_alert_while_the_old_server_runs(site, monkeypatch):
    monkeypatch.setattr(incarnations, "ALIVE_S", 60.0)
    old = site.node
    site.lose()
    site.restore()
    time.sleep(10)
    assert site.list_alerts() == []
    old.start()
    site.cluster.wait_ready([1])
    wait_until(lambda: all("target-shared" in site.list_alerts(each) for each in (old, site.node)), 30, "both alerts")
    assert "several clusters" in site.prepare(site.add_server(), status=1)
    old.kill9()
    wait_until(lambda: site.list_alerts() == [], 90, "the end of the alert")


def test_production_stays_current_after_a_recovery_drill(site):
    production = site.node
    site.restore()
    site.run("backup", "run")
    site.node.kill9()
    site.node = production
    time.sleep(1)  # Simulated time, by which points and states are ordered.
    site.run("backup", "run")
    clusters = {each["cluster_id"] for each in json.loads(site.run("backup", "ls", "-o", "json"))}
    assert len(clusters) == 2
    assert {each["cluster"] for each in run_offline("prune", *site.kept, "-o", "json")} == clusters
    outputs = [
        run_offline("prune", *site.kept),
        run_offline("export", *site.kept, "shop", "--list", fails=True),
        run_offline("export", *site.kept, "shop", "--list", "--point", "2999-01-01"),
        site.prepare(site.add_server(), status=1),
        site.run("backup", "restore", "shop", "--dry-run"),
        site.run("backup", "restore", "shop", "--dry-run", "--from", *site.kept),
    ]
    for output in outputs:
        assert all(cluster in output for cluster in clusters), output


@pytest.fixture
def outbound(monkeypatch):
    """By name, the nodes that have started each part for clouds, git tracking, image updates and exports."""
    names = ("node-pools", "cloud-machines", "cloud-addresses", "pipelines", "pipeline-polling", "image-updates")
    nodes, list_parts = {name: set() for name in (*names, "log-export", "trace-export")}, NodeComponents.list_components

    async def run(part):
        nodes[part.name].add(current_node.get().number)
        await part.run()

    def list_watched(parts):
        return [replace(each, run=partial(run, each)) if each.name in nodes else each for each in list_parts(parts)]

    monkeypatch.setattr(NodeComponents, "list_components", list_watched)
    return nodes


def test_a_recovery_drill_writes_nothing_sends_nothing_and_runs_no_jobs(outbound, site, monkeypatch):
    senders = set()

    async def send(self, receiver, notice):
        senders.add(current_node.get().number)
        return ""

    monkeypatch.setattr(NotificationSender, "send", send)
    with site.cluster.client(1) as client:
        secret = {"name": "url", "value": "http://127.0.0.1/ping"}
        client.post("/api/security/secrets/create", json=secret).raise_for_status()
        receiver = {"name": "monitor", "heartbeat": {"secret": "url", "interval": "10s"}}
        client.post("/api/alert-receivers", json=receiver).raise_for_status()
    wait_until(lambda: senders, 70, "a heartbeat")
    # The simulated engine cannot isolate containers.
    site.run("node", "label", site.node.name, "hivemind.unguarded=*")
    site.run(
        "job", "create", "--name", "mail", "--schedule", "* * * * *", "--image", "busybox:local", "--", "sleep", "999"
    )
    site.run("job", "run", "mail")
    site.run("backup", "run")
    site.lose()
    before = {path: path.stat().st_mtime_ns for path in (site.folder / "repository").rglob("*")}
    site.restore("--rehearsal")
    time.sleep(70)
    assert "restore rehearsal" in site.run("job", "info", "mail")
    assert senders == {1}
    assert outbound == {name: {1} for name in outbound}
    assert "rehearsal" in site.list_alerts()
    assert "rehearsal" in site.run("backup", "run", status=ExitCode.CONFLICT)
    assert [each.argv[0] for each in site.cluster.list_running()] == ["keep"]
    assert site.starts == [("shop 1", ["first"])]
    assert {path: path.stat().st_mtime_ns for path in (site.folder / "repository").rglob("*")} == before


def test_only_an_unused_cluster_is_replaced(site):
    assert "in use (apps: 1" in site.prepare(site.node, status=1)
    site.lose()
    (site.folder / "password").write_text(site.cluster.admin_password)
    fresh = site.add_server()
    fresh.argv += ["--admin-password-file", str(site.folder / "password")]
    fresh.start()
    site.cluster.wait_ready([fresh.number])
    site.run("backup", "init", *site.kept, at=fresh)
    site.run("backup", "run", at=fresh)
    fresh.sigterm()
    files = sorted(fresh.data_dir.rglob("*"))
    for options, message in [
        (("--passphrase-file", str(site.folder / "password")), "passphrase"),
        (("--point", "2001-01-01T00:00:00Z"), "no backup at or before"),
        (("--cluster", "other"), "there is no cluster 'other'"),
    ]:
        assert message in site.prepare(fresh, *options, status=1)
        assert sorted(fresh.data_dir.rglob("*")) == files
    site.prepare(fresh)
    site.restore(onto=fresh)
    assert site.starts == [("shop 1", ["first"])]


def test_a_damaged_backup_object_blocks_only_the_restores_that_need_it(site):
    site.deploy("blog")
    site.write("second")
    site.run("backup", "run")
    site.run("backup", "run")
    site.lose()
    repository = site.folder / "repository"
    of_blog = [each for each in repository.rglob("*") if "blog" in str(each.relative_to(repository)) and each.is_file()]
    for file in (max(repository.glob("**/state/2*")), *of_blog):
        file.write_bytes(file.read_bytes()[:-1])
    began_s = time.monotonic()
    output = site.restore(status=1)
    assert time.monotonic() - began_s < 20, "wait-restored has waited for its timeout"
    assert "was skipped" in output
    assert "stack blog is not restored" in output
    assert site.starts == [("shop 1", ["first", "second"])]


@pytest.mark.parametrize(
    ("lost", "flags", "files"),
    [
        ("points/shop.{point}", [], ["first"]),
        pytest.param("**/*{point}*.contents", [], ["first"], marks=pytest.mark.soak),
        ("**/*.contents", ["--salvage"], ["first", "second"]),
    ],
    ids=["manifest", "contents", "all contents"],
)
def test_the_advice_for_a_skipped_stack_restores_it(site, lost, flags, files):
    site.write("second")
    (point,) = re.findall(r"[0-9]{8}T[0-9]{6}Z-\w+", site.run("backup", "run"))
    site.lose()
    for file in (damaged := list(site.folder.glob(f"repository/*/*/{lost.format(point=point)}"))):
        file.write_bytes(file.read_bytes()[:-1])
    assert damaged
    began_s = time.monotonic()
    output = " ".join(site.restore(status=1).split())
    assert time.monotonic() - began_s < 20, "wait-restored has waited for its timeout"
    (step,) = json.loads(site.run("stack", "info", "shop", "-o", "json"))["next_steps"]
    assert step["command"][5:] == flags
    assert set(re.findall("`hivemind (backup restore[^`]*)`", output.partition("is not restored")[2])) == {
        " ".join(step["command"])
    }
    site.run(*step["command"], "--yes")
    assert site.starts == [("shop 1", files)]
    site.run("admin", "wait-restored", "--data-dir", str(site.node.data_dir))


def test_backups_refuse_a_location_with_two_repositories_and_the_advice_resumes_them(site):
    location, aside = site.folder / "repository", site.folder / "aside"
    location.rename(aside)
    location.mkdir()
    site.write("second")
    site.run("backup", "init", *site.kept)
    site.run("backup", "run")
    shutil.copytree(aside, location, dirs_exist_ok=True)
    site.run("backup", "run", status=1)
    (alert,) = (each for each in site.get("alerts") if each["kind"] == "stack-backup-failed")
    assert re.search("different backup repository.*`hivemind backup init`", alert["message"])
    refusal = " ".join(site.run("backup", "init", *site.kept, status=2).split())
    assert re.search("objects of two backup repositories.*`hivemind backup init` with an empty location", refusal)
    (empty := site.folder / "empty").mkdir()
    site.kept = (str(empty), *site.kept[1:])
    site.run("backup", "init", *site.kept)
    site.run("backup", "run")
    site.run(
        "backup", "restore", "shop", "--from", str(location), *site.kept[1:], "--point", _find_point(aside), "--yes"
    )
    assert site.starts[-1] == ("shop 1", ["first"])
    site.run("backup", "restore", "shop", "--yes")
    assert site.starts[-1] == ("shop 1", ["first", "second"])


def _find_point(repository):
    return max(repository.glob("clusters/*/points/shop.*")).name.removeprefix("shop.")


def test_a_copy_that_lacks_any_folder_of_the_newest_cluster_fails_verification(site):
    site.lose()
    site.restore()
    site.write("second")
    site.run("backup", "run")
    site.lose()
    clusters, verify = site.folder / "repository/clusters", ("export", *site.kept, "--verify")
    newest = max(clusters.glob("*/points/*"), key=lambda each: each.name).parents[1]
    run_offline(*verify)
    for folder in sorted(newest.glob("*/")):
        folder.rename(site.folder / "away")
        run_offline(*verify, fails=True)
        if folder.name == "state":
            assert f"cluster {newest.name} has newer recovery points" in site.prepare(site.add_server())
        if folder.name == "points":
            assert "its manifest is missing" in run_offline("export", *site.kept, "shop", "--list")
        (site.folder / "away").rename(folder)


@pytest.mark.parametrize("has_later_wal", [False, True])
def test_an_alert_remains_after_a_recovery_that_has_lost_commits(site, monkeypatch, has_later_wal):
    """The app stands in for a database, whose archive lacks either all WAL or its base backup."""

    async def archive_later_wal():
        unlocked = await Repository.unlock(DirectoryLocation(site.folder / "repository"), "correct horse battery")
        point = await unlocked.find_point("shop")
        archive = RepositoryArchive(Repository(unlocked.location, unlocked.key, point.incarnation), "shop", "data")
        history = await archive.name_history(point.volumes[0].line, "1")
        await archive.write(Chunk(history, 1, 5, 6, int(point.at_s + 60) * 1000), b"x")

    monkeypatch.setattr(
        backup_run, "_tag_entries_with_database_app", lambda _, found: tuple(replace(each, app="web") for each in found)
    )
    time.sleep(1)  # Simulated time, by which points are ordered.
    site.run("backup", "run")
    site.lose()
    if has_later_wal:
        site.cluster.loop.run(archive_later_wal)
    site.restore()
    site.run("backup", "run")
    (alert,) = site.get("alerts")
    assert (alert["kind"], "has lost commits of database web" in alert["message"]) == ("archive-gap", True)
    assert ("without a gap" in alert["message"]) == has_later_wal
    site.run(*re.search(r"`hivemind (alert ack \S+)`", alert["message"])[1].split())
    assert site.list_alerts() == []


def test_a_damaged_newest_recovery_point_is_reported_and_an_older_one_is_suggested(site):
    older = set(site.folder.glob("repository/*/*/restic/shop/data/*/*"))
    site.write("second")
    for process in site.cluster.list_running():
        (process.volumes["/data"] / "large").write_bytes(random.Random(0).randbytes(100_000))
    (point,) = re.findall(r"\d{8}T\d{6}Z-\w+", site.run("backup", "run"))
    site.lose()
    pack = max(set(site.folder.glob("repository/*/*/restic/shop/data/*/*")) - older, key=os.path.getsize)
    pack.write_bytes((data := pack.read_bytes())[:50_000] + bytes([data[50_000] ^ 1]) + data[50_001:])
    began_s = time.monotonic()
    output = site.restore(status=1)
    assert time.monotonic() - began_s < 20, "wait-restored has waited for its timeout"

    def list_damaged():
        points = json.loads(site.run("backup", "ls", "-o", "json"))
        assert len(points) == 2
        return [each["id"] for each in points if each["check"]["status"] == "damaged"]

    for _ in range(2):
        site.run("backup", "status", "--check")
        assert list_damaged() == [point]
    site.run(*re.search(r"`hivemind (backup restore shop --point \S+)`", output)[1].split(), "--yes")
    assert site.starts == [("shop 1", ["first"])]


@pytest.mark.soak
def test_an_idle_cluster_uploads_nothing_and_a_failing_upload_raises_an_alert(site):
    repository = site.folder / "repository"
    site.run("job", "create", "--name", "tick", "--schedule", "* * * * *", "--image", "busybox:local", "--", "echo")
    time.sleep(10)
    states = set(repository.glob("**/state/*"))
    time.sleep(70)
    assert set(repository.glob("**/state/*")) == states
    repository.rename(site.folder / "unmounted")
    site.run("job", "suspend", "tick")
    wait_until(lambda: site.list_alerts() == ["backup-failed"], 30, "the alert")
    (site.folder / "unmounted").rename(repository)
    wait_until(lambda: site.list_alerts() == [], 30, "the end of the alert")
    assert set(repository.glob("**/state/*")) > states
