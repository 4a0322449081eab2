"""Tests restoring a stack from a backup and undoing the restore, through the CLI."""

import os
import random
import time
from types import SimpleNamespace

import msgspec
import pytest
import trio
import yaml
from msgspec.structs import replace

from api.restores.contents import collect_namespace_contents
from consensus.model.alert import AlertKind
from consensus.queries.backups.restores import find_newest_restore, is_paused_by_restore
from hivemind.node.components.wiring import NodeComponents
from runtime.backups.repository.repository import Repository
from runtime.backups.repository.restic import directory_writer, snapshot_reader
from runtime.backups.restore import volume_fetch
from runtime.node import disks
from runtime.node.disks import DiskSpace
from runtime.stores.directory_store import DirectoryStore
from runtime.supervision import problems
from tests.sim.cluster.test_backup_policy import Owner
from tests.support.leaders import wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
SERVICE = {"image": "busybox:local", "pull_policy": "never", "command": ["serve"]}


class Shop(Owner):
    """The specs, secrets, files and volumes of the stack `shop` each have the name of the last release.

    `starts` has, for each container since then, the versions that it found in its spec, secret and volumes.
    """

    def __init__(self, simulate, home, patch, nodes):
        self.starts, self.broken, self._deps, make_parts = [], set(), {}, NodeComponents.__init__

        def note_deps(parts, core, membership):
            make_parts(parts, core, membership)
            self._deps[core.node_id] = parts.api.deps

        patch.setattr(NodeComponents, "__init__", note_deps)
        super().__init__(simulate(nodes=nodes, programs={"serve": self._serve}), home)
        wait_all_voting(self.cluster)

    async def _serve(self, process):
        self.starts.append(read_versions(process))
        if process.env.get("VERSION") in self.broken:
            return 1
        return await process.execute(["sleep", "99999"])

    @property
    def deps(self):
        return self._deps[self.cluster.node(self.at).name]

    @property
    def state(self):
        return self.deps.replica.state

    def release(self, version, **more):
        for name in ("password", "settings"):
            (self.home / name).write_text(version)
        service = SERVICE | {"environment": {"VERSION": version}}
        services = {
            "web": service | {"volumes": ["uploads:/data", "/cache"], "configs": ["settings"], "depends_on": ["db"]},
            "db": service | {"volumes": ["rows:/data"], "secrets": ["password"]},
        }
        compose = {
            "services": services | {name: services.get(name, service) | each for name, each in more.items()},
            "volumes": {"uploads": {}, "rows": {}},
            "secrets": {"password": {"file": "password"}},
            "configs": {"settings": {"file": "settings"}},
        }
        (self.home / "compose.yaml").write_text(yaml.safe_dump(compose))
        self.run("stack", "deploy", "-f", self.home / "compose.yaml", "shop")
        for process in self.cluster.list_running():
            for folder in process.volumes.values():
                (folder / "version").write_text(version)
        self.starts.clear()

    def back_up(self):
        if self.state.backup_policy is None:
            self.init("--schedule", "off")
        return self.read("backup", "run", "shop")[0]["point"]

    def restore(self, *options, fails=False):
        return self.run("backup", "restore", "shop", *options, fails=fails)

    def describe(self):
        """Return all that a point would have, apart from version numbers, times and places."""
        contents = collect_namespace_contents(self.deps, self.state, "shop")
        for key, app in self.state.apps.items():
            for mount in app.spec.secrets:
                assert mount.version or mount.pinned == self.state.secrets[mount.name].version, key
        source = contents.rendering.source
        # A restore gives the same values new version numbers.
        values = {
            field: {
                name: getattr(contents, field)[name].get_version_value(each)
                for name, each in getattr(source, field).items()
            }
            for field in ("secrets", "configs")
        }
        contents = replace(contents, rendering=replace(contents.rendering, source=replace(source, **values)))
        return omit_keys(contents, {"pinned", "number", "created_at_s", "restored_line", "node_id"})

    def check(self, version):
        running = [read_versions(each) for each in self.cluster.list_running() if "VERSION" in each.env]
        assert len(running) >= 2
        assert all(each == {version} for each in running), running
        assert all(len(each) <= 1 for each in self.starts), self.starts

    def wait_restored(self):
        wait_until(lambda: find_newest_restore(self.state, "shop").status.is_final, 300, "the restore", poll_s=0.5)
        return find_newest_restore(self.state, "shop")

    def wait_for_leftover_removal(self):
        def is_tidy():
            kept = [each for each in self.state.kept_copies.values() if each.expires]
            known = {each.engine_name for each in (*self.state.live_copies.values(), *kept)}
            return known == {name for node in self.cluster.nodes for name in node.engine.volumes}

        wait_until(is_tidy, 90, "the removal of unfinished copies", poll_s=1)


def read_versions(process):
    files = [folder / "version" for folder in process.volumes.values()]
    found = {each.read_text() if each.exists() else "empty" for each in files}
    return found | {process.env[name] for name in ("VERSION", "PASSWORD") if name in process.env}


def omit_keys(value, keys):
    if isinstance(value, msgspec.Struct):
        value = msgspec.structs.asdict(value)
    if isinstance(value, dict):
        return {key: omit_keys(each, keys) for key, each in value.items() if key not in keys}
    return [omit_keys(each, keys) for each in value] if isinstance(value, list | tuple) else value


@pytest.fixture
def open_shop(simulate, tmp_path, monkeypatch):
    return lambda nodes=1: Shop(simulate, tmp_path, monkeypatch, nodes)


def find_uploads(shop):
    return next(each.volumes["/data"] for each in shop.cluster.list_running() if "/cache" in each.volumes)


def slow_down_fetches(patch, seconds):
    restore_files = Repository.restore_files

    async def restore_slowly(*arguments, **options):
        await trio.sleep(seconds)
        return await restore_files(*arguments, **options)

    patch.setattr(Repository, "restore_files", restore_slowly)


def test_a_restore_covers_the_whole_stack_at_once_and_an_undo_reverses_it(open_shop):
    shop = open_shop()
    cron = {"x-hivemind": {"schedule": "0 0 1 1 *"}}
    shop.release("old", web={"ports": ["18080:80/udp"]}, agent={"deploy": {"mode": "global"}}, report=cron, idle={})
    shop.run("stop", "idle", "-n", "shop")
    with shop.cluster.client(1) as client:
        client.put("/api/services/web?namespace=shop", json={"load_balancing_strategy": "random"}).raise_for_status()
        for name, fields in (
            ("reader", {"secrets": [{"name": "password", "env": "PASSWORD"}]}),
            ("once", {"command": ["echo", "done"], "restart": {"policy": "no"}}),
        ):
            client.post("/api/deploy?namespace=shop", json={"name": name, **SERVICE, **fields}).raise_for_status()
        wait_until(lambda: shop.state.list_app_tasks("shop/once")[0].has_completed, 30, "the command")
        point, old = shop.back_up(), shop.describe()
        # The port moves, a global app and a job become replicated apps, and one service comes and one goes.
        shop.run("rm", "agent", "-n", "shop")
        shop.release("new", worker={"ports": ["18080:80/udp"]}, agent={}, report={})
        wait_until(lambda: not shop.state.changing_apps, 60, "the new secret")
        new = shop.describe()
        client.post("/api/deploy?namespace=shop", json={"name": "later", **SERVICE}).raise_for_status()
    spared = {task.id for name in ("once", "later") for task in shop.state.list_app_tasks(f"shop/{name}")}

    assert "app worker" in shop.restore("--dry-run")
    assert not shop.state.restores
    assert point in shop.restore()
    shop.check("old")
    assert all(shop.state.tasks[each].wanted for each in spared)
    shop.run("rm", "later", "-n", "shop")
    assert shop.describe() == old

    shop.run("backup", "undo", "shop")
    shop.check("new")
    assert shop.describe() == new

    shop.run("rm", "reader", "once", "-n", "shop")
    shop.run("stack", "rm", "shop", "--volumes")
    assert not shop.state.restores
    shop.restore()
    shop.check("old")
    assert not shop.state.list_app_tasks("shop/once")
    assert omit_keys(shop.describe(), {"once", "finished"}) == omit_keys(old, {"once", "finished"})

    # The backup of a new deploy must not pass for that of the lost data.
    shop.run("rm", "reader", "-n", "shop")
    shop.run("stack", "rm", "shop", "--volumes")
    shop.release("blank")
    shop.back_up()
    assert f"--point {point}" in shop.restore(fails=True)
    shop.restore("--point", point)
    shop.check("old")
    shop.back_up()
    shop.restore("--dry-run")


def test_a_restore_that_cannot_finish_leaves_the_stack_running(open_shop, tmp_path, monkeypatch):
    shop = open_shop()
    shop.release("old", web={"ports": ["18080:80/udp"]})
    volume_packs, write_project = [], Repository.write_compose_project

    def note_packs(*arguments):
        """Only restic needs the packs that the compose project adds."""
        volume_packs[:] = shop.target.glob("*/*/restic/shop/data/*/*")
        return write_project(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(Repository, "write_compose_project", note_packs)
        shop.back_up()
    shop.release("new")
    before = shop.describe()

    (tmp_path / "wrong").write_text("battery staple")
    assert "passphrase" in shop.restore("--from", shop.target, "--passphrase-file", tmp_path / "wrong", fails=True)
    assert "oldest is from" in shop.restore("--point", "2001-01-01", fails=True)
    assert "no restore" in shop.run("backup", "undo", "shop", fails=True)

    objects = [each for each in shop.target.glob("*/*/data/shop/*") if each.is_file()]
    objects += volume_packs
    assert len(objects) > 3
    for path in objects:
        intact = path.read_bytes()
        path.write_bytes(bytes([intact[0] ^ 1]) + intact[1:])
        assert path.name in shop.restore(fails=True)
        path.unlink()
        assert path.name in shop.restore(fails=True)
        path.write_bytes(intact)

    with monkeypatch.context() as patch:
        patch.setattr("runtime.backups.restore.volume_fetch.disks", FullDisks)
        assert "MiB free; nothing was changed" in shop.restore(fails=True)

    slow_down_fetches(monkeypatch, 5)
    shop.restore("--detach")
    assert "already being restored" in shop.restore(fails=True)
    assert "cancelled by admin" in shop.run("backup", "undo", "shop")

    # What was admitted at first is no longer possible when the data has arrived.
    shop.restore("--detach")
    other = {"command": ["sleep", "9999"], "ports": [{"container_port": 80, "host_port": 18080, "protocol": "udp"}]}
    with shop.cluster.client(1) as client:
        client.post("/api/deploy", json={"name": "other", **SERVICE, **other}).raise_for_status()
    assert "18080" in shop.wait_restored().message

    assert (shop.describe(), shop.starts) == (before, [])
    shop.wait_for_leftover_removal()


class FullDisks:
    DiskSpace = disks.DiskSpace

    @staticmethod
    def measure_disk(_path):
        return disks.DiskSpace(total=1 << 30, free=1 << 20)


def test_neither_a_rollback_nor_a_repeated_cancel_reverts_a_restore(open_shop, monkeypatch):
    shop = open_shop()
    shop.release("one")
    point = shop.back_up()
    shop.release("two")
    shop.back_up()
    shop.release("three")
    assert "this undoes deploys 2, 3" in shop.restore("--point", point)
    assert "restore 1 has already replaced deploy 3" in shop.run("stack", "rollback", "shop", "--with-data", fails=True)

    shop.release("four")
    with monkeypatch.context() as patch:
        slow_down_fetches(patch, 5)
        shop.restore("--point", point, "--detach")
        assert "cancelled by admin" in shop.run("backup", "undo", "shop")
    assert "undo shop --number 1" in shop.run("backup", "undo", "shop", fails=True)
    assert "not the last one" in shop.run("backup", "undo", "shop", "--number", 2, fails=True)
    shop.check("four")
    shop.run("backup", "undo", "shop", "--number", 1)
    shop.check("three")
    rows = shop.read("stack", "history", "shop", "--all")
    assert [(row["number"], row["kind"], row["status"], row["current"]) for row in rows[:5]] == [
        ("4.2", "undo", "succeeded", True),
        ("4.1", "restore", "cancelled", False),
        ("4", "deploy", "succeeded", False),
        ("3.1", "restore", "succeeded", False),
        ("3", "deploy", "succeeded", False),
    ]
    assert rows[0]["title"] == "the state before 3.1"


def test_services_that_do_not_start_keep_the_restored_data_until_an_undo(open_shop):
    shop = open_shop()
    shop.release("old")
    shop.back_up()
    shop.release("new")
    shop.broken.add("old")
    assert "the data was restored, but" in shop.restore(fails=True)
    assert not is_paused_by_restore(shop.state, shop.state.apps["shop/web"].spec)
    shop.run("backup", "undo", "shop")
    shop.check("new")

    # Half of the data must not come back.
    shop.run("volume", "kept", "rm", min(shop.state.kept_copies))
    assert "cannot be undone" in shop.run("backup", "undo", "shop", fails=True)
    shop.run("admin", "config", "set", "volumes.undo_s", "1")
    wait_until(lambda: not any(row.previous for row in shop.state.restores.values()), 60, "the end of the undo")


def test_a_failed_restore_leaves_the_status_once_its_services_have_started(open_shop):
    def read_stack():
        return shop.read("stack", "info", "shop")

    shop = open_shop()
    shop.release("old")
    shop.back_up()
    shop.release("new")
    shop.broken.add("old")
    shop.restore(fails=True)
    assert "the data was restored, but" in read_stack()["summary"]["message"]

    shop.broken.clear()
    shop.run("stack", "restart", "shop")
    wait_until(lambda: read_stack()["status"] == "running", 300, "the start of the services", poll_s=10)
    stack = read_stack()
    assert (stack["summary"]["status"], stack["next_steps"]) == ("running", [])
    assert shop.read("stack", "history", "shop", "--all")[0]["status"] == "failed"
    shop.check("old")


@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.soak) for each in range(1, 6))])
def test_no_container_sees_partly_restored_data_whichever_daemon_dies(open_shop, monkeypatch, seed):
    shop, rng, points = open_shop(3), random.Random(seed), {}
    for version in ("old", "new"):
        shop.release(version)
        points[version] = shop.back_up()
    slow_down_fetches(monkeypatch, 1)
    for version in ("old", "new") * (4 if seed else 1):
        shop.restore("--point", points[version], "--detach")
        time.sleep(rng.uniform(0, 2.5))
        victims = rng.sample(shop.cluster.nodes, rng.randint(1, 3))
        for node in victims:
            node.kill9()
        time.sleep(rng.choice([0, 8]))
        for node in victims:
            node.start()
        shop.cluster.wait_ready([1, 2, 3])
        assert (row := shop.wait_restored()).status == "succeeded", row.message
        shop.check(version)
    shop.wait_for_leftover_removal()

    lost = next(each for each in shop.cluster.nodes if each.name == shop.state.volumes["shop/uploads"].node_id)
    shop.at = lost.number % 3 + 1
    lost.kill9()
    shop.cluster.loop.call(lost.engine.kill_all)
    wait_until(lambda: shop.state.nodes[lost.name].status == "lost", 60, "the loss")
    shop.restore("--point", points["old"])
    shop.check("old")


def test_the_next_deploy_copies_edits_to_a_restored_project_folder(open_shop, tmp_path):
    def release(version):
        (tmp_path / "theme/style").write_text(version)
        shop.release(version, site={"volumes": ["./theme:/theme"]})

    def read():
        (folder,) = (each.volumes["/theme"] for each in shop.cluster.list_running() if "/theme" in each.volumes)
        return (folder / "style").read_text()

    shop = open_shop()
    (tmp_path / "theme").mkdir()
    release("old")
    shop.back_up()
    shop.restore()
    assert read() == "old"
    release("new")
    assert read() == "new"


def test_a_damaged_file_is_reported_salvaged_and_repaired(open_shop):
    shop = open_shop()
    shop.release("old")
    photo = random.Random(0).randbytes(50_000)
    (find_uploads(shop) / "photo").write_bytes(photo)
    point = shop.back_up()
    pack = max(shop.target.glob("*/*/restic/shop/data/*/*"), key=os.path.getsize)
    pack.write_bytes((data := pack.read_bytes())[:5000] + bytes([data[5000] ^ 1]) + data[5001:])
    assert "1 file ('photo') cannot be read" in shop.restore(fails=True)
    assert "1 file ('photo') could not be restored" in shop.restore("--salvage")
    shop.check("old")
    assert (find_uploads(shop) / "photo").read_bytes() == bytes(50_000)
    shop.run("backup", "undo", "shop")
    shop.back_up()
    shop.restore("--point", point)
    assert (find_uploads(shop) / "photo").read_bytes() == photo


@pytest.mark.parametrize("end", ["kill9", pytest.param("sigterm", marks=pytest.mark.soak), "cancel"])
def test_a_download_resumes_after_a_restart(open_shop, monkeypatch, end):
    shop, read_range, starts = open_shop(), DirectoryStore.read_range, []
    shop.release("old")
    photos = {str(number): random.Random(number).randbytes(50_000) for number in range(10)}
    for name, data in photos.items():
        (find_uploads(shop) / name).write_bytes(data)
    shop.back_up()

    async def read_slowly(store, name, start, size):
        if size >= 50_000 and "data" in store._folder.parts:
            await trio.sleep(1 + start / 50_000)
            starts.append(start)
        return await read_range(store, name, start, size)

    monkeypatch.setattr(snapshot_reader, "BATCH_BYTES", 1)
    monkeypatch.setattr(DirectoryStore, "read_range", read_slowly)
    shop.restore("--detach")
    wait_until(lambda: len(starts) >= 5, 60, "half of the download", poll_s=0.1)
    if end == "cancel":
        shop.run("backup", "undo", "shop")
    else:
        getattr(shop.cluster.node(1), end)()
        shop.cluster.node(1).start()
        shop.cluster.wait_ready([1])
        assert shop.wait_restored().find_volume("uploads").attempts == 2
        assert {name: (find_uploads(shop) / name).read_bytes() for name in photos} == photos
        assert len(starts) == len(photos)
    shop.wait_for_leftover_removal()


def test_the_backup_after_a_failed_restore_test_does_not_build_on_damaged_data(open_shop):
    shop = open_shop()
    shop.release("old")
    shop.back_up()
    for path in shop.target.glob("*/*/restic/shop/data/*/*"):
        path.write_bytes(path.read_bytes()[::-1])
    assert "damaged" in shop.run("backup", "verify", "shop", fails=True)
    shop.back_up()
    shop.restore()
    shop.check("old")


def test_free_space_is_checked_against_the_files_and_not_the_manifest(open_shop, monkeypatch):
    """Version 0.7.0 could declare too small a size."""
    shop, photo = open_shop(), random.Random(0).randbytes(600_000)
    shop.release("old")
    (find_uploads(shop) / "photo").write_bytes(photo)
    monkeypatch.setattr(directory_writer.DirectoryWriter, "_add_to_size_and_progress", lambda *_: None)
    shop.back_up()
    (find_uploads(shop) / "photo").unlink()
    with monkeypatch.context() as patch:
        patch.setattr(
            volume_fetch,
            "disks",
            SimpleNamespace(DiskSpace=DiskSpace, measure_disk=lambda _: DiskSpace(1_000_000, 500_000)),
        )
        assert "the restore needs" in shop.restore(fails=True)
    shop.wait_for_leftover_removal()
    shop.restore()
    assert (find_uploads(shop) / "photo").read_bytes() == photo


def test_a_restore_returns_a_service_to_its_default_settings_and_an_undo_reverses_that(open_shop):
    shop = open_shop()
    shop.release("1")
    shop.back_up()
    saved = shop.state.services["shop/web"]
    body = {"load_balancing_strategy": "random", "health_check": {"protocol": "command", "command": "true"}}
    with shop.cluster.client(1) as client:
        client.put("/api/services/web?namespace=shop", json=body).raise_for_status()
    changed = shop.state.services["shop/web"]
    assert changed != saved
    shop.restore()
    assert shop.state.services["shop/web"] == saved
    shop.run("backup", "undo", "shop")
    assert shop.state.services["shop/web"] == changed


def test_a_restore_can_skip_the_migrations(open_shop):
    shop = open_shop()
    after = {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}}
    shop.release("1", migrate={"command": ["true"], "environment": {}}, web=after)
    shop.back_up()
    for options, is_skipped in ((), False), (("--skip-migrations",), True):
        shop.restore(*options)
        (task,) = shop.state.list_app_tasks("shop/migrate")
        assert (task.has_completed, task.is_completion_placeholder) == (True, is_skipped)
        shop.check("1")


def test_a_node_that_cannot_leave_because_it_holds_undo_data_raises_an_alert(open_shop, monkeypatch):
    monkeypatch.setattr(problems, "PERSISTENT_AFTER_S", 5.0)
    shop = open_shop(nodes=3)
    shop.release("one")
    shop.back_up()
    shop.restore("--yes")
    node_id = shop.state.volumes["shop/rows"].node_id

    def list_messages():
        return [each.message for each in shop.state.list_alerts(AlertKind.NODE_PROBLEM)]

    with shop.cluster.client(shop.at) as client:
        assert client.post(f"/api/nodes/{node_id}/leave").is_success
    wait_until(list_messages, 90, "the alert", poll_s=1)
    assert "`hivemind backup undo shop` needs (`hivemind volume kept delete" in list_messages()[0]
    shop.run("node", "activate", node_id)
    wait_until(lambda: not list_messages(), 90, "the end of the alert", poll_s=1)


def test_the_undo_of_one_volume_warns_if_it_splits_a_restore_of_the_stack(open_shop):
    shop = open_shop()
    shop.release("old")
    shop.back_up()
    shop.release("new")
    shop.restore()
    with shop.cluster.client(1) as client:
        query = {"namespace": "shop", "by": "undo"}
        preview = client.get("/api/volumes/rows/replacement", params=query).json()["data"]["message"]
    assert "`hivemind backup undo shop`" in preview
    shop.run("backup", "undo", "shop")
    shop.check("new")

    undo = ("volume", "undo", "rows", "-n", "shop", "--yes")
    assert "may no longer match the rest of the stack" in " ".join(shop.run(*undo).split())
    assert "is in use again" in shop.run("backup", "undo", "shop", fails=True)
    assert "backup undo" not in shop.run(*undo)
    shop.restore("--volume", "rows")
    assert "backup undo" not in shop.run(*undo)
