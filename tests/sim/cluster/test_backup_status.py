"""Tests that the backup status, the recovery point list and the alerts agree on the last repository check."""

import json
import re
import shutil
import time
from contextlib import contextmanager

import pytest
import trio

from hivemind.backups import backup_scheduler, repository_checker
from hivemind.backups.repository_checker import POLL_S
from runtime.backups.repository.repository import Repository
from runtime.stores.retries import StoreUnavailable
from tests.sim.cluster.test_append_only_backups import run_offline
from tests.sim.cluster.test_backup_policy import SQLITE, Owner
from tests.support.leaders import leader, wait_all_voting
from tests.support.restic import run_restic
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
FAILED, DAMAGED, ORPHANED = "stack-backup-failed", "backup-damaged", "backup-orphaned"


class Shop(Owner):
    """A stack that is only backed up on request."""

    def __init__(self, cluster, home):
        super().__init__(cluster, home)
        self.deploy("shop", uploads=1, backup={"schedule": "off"})
        self.init("--verify-schedule", "off")

    def back_up(self, text):
        """Return the new point, and the packs and records that it has added."""
        (self.locate("uploads") / "logo").write_text(text * 1000)
        before = self._list_data()
        return self.read("backup", "run", "shop")[0]["point"], sorted(self._list_data() - before)

    def _list_data(self):
        return {*self.target.glob("*/*/restic/shop/data/*/*"), *self.target.glob("*/*/data/shop/*.contents")}

    def map_alerts(self):
        alerts = self.read("alert", "ls")
        return {each["kind"]: each["message"] for each in alerts if each["kind"] in (FAILED, DAMAGED, ORPHANED)}

    def check(self):
        """Check now, and return the status, which must also be the recorded one."""
        (status,) = self.read("backup", "status", "shop", "--check")["stacks"]
        assert status == self.get_status("shop")
        return status

    def observe(self):
        """Return the last good point, the check of the stack, those of its points, and the kinds of alerts."""
        status, points = self.get_status("shop"), self.read("backup", "ls")
        checks = [each["check"]["status"] for each in points]
        return status["last_good_point"], status["check"]["status"], checks, set(self.map_alerts())

    @contextmanager
    def hide(self, path):
        shutil.move(path, self.home / "away")
        yield
        shutil.move(self.home / "away", path)


@pytest.fixture
def shop(simulate, tmp_path):
    return Shop(simulate(nodes=1), tmp_path)


def test_each_missing_backup_object_is_reported_until_it_is_back(shop):
    (old, old_objects), (new, new_objects) = shop.back_up("a"), shop.back_up("b")
    intact = (new, "passed", ["passed", "passed"], set())
    assert shop.observe() == intact
    for path in new_objects:
        with shop.hide(path):
            status = shop.check()
            assert (status["status"], status["message"]) == ("failed", shop.map_alerts().get(FAILED)), path
            assert shop.observe() == (None, "damaged", ["damaged", "passed"], {FAILED})
            assert path.name in status["message"]
    for path in old_objects:
        with shop.hide(path):
            (problem,) = shop.check()["check"]["problems"]
            assert (problem, path.name in problem, old in problem) == (shop.map_alerts()[DAMAGED], True, True)
    shop.check()
    assert shop.observe() == intact

    # A backup finds the loss without a requested check.
    old_objects[0].unlink()
    newest, _ = shop.back_up("c")
    assert shop.observe() == (newest, "damaged", ["passed", "passed", "damaged"], {DAMAGED})
    assert all(old_objects[0].name in shop.run("backup", command) for command in ("ls", "status"))
    assert "damaged" in shop.run("status")
    shop.run("backup", "rm", "shop", old)
    assert shop.observe() == (newest, *intact[1:])


@pytest.mark.parametrize("is_upgraded", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_the_status_shows_backups_that_are_missing_from_the_repository(shop, monkeypatch, is_upgraded):
    for module in () if is_upgraded else (repository_checker, backup_scheduler):
        monkeypatch.setattr(module, "RECORDED_CHECKS", 1000)
    point, _ = shop.back_up("a")
    for pattern in ("hivemind-repository.json", "clusters", "*/*/points/shop.*", "*/*/restic/shop/data", "*/*/data"):
        with shop.hide(*shop.target.glob(pattern)):
            status = shop.check()
            assert (status["status"], status["last_good_point"]) == ("failed", None), pattern
            assert [each["name"] for each in status["unprotected"]] == ["uploads"]
        status = shop.check()
        assert (status["last_good_point"], status["check"]["status"] == "passed") == (point, is_upgraded), pattern

    # Nobody has to ask.
    shutil.rmtree(shop.target / "clusters")
    wait_until(shop.list_alerts, POLL_S + 60, poll_s=60)
    wait_until(lambda: list(shop.target.glob("*/*/state/2*")), 60, poll_s=10)
    assert "shop: no backup of uploads" in shop.run("status")
    shop.back_up("b")
    if is_upgraded:
        # The inventory still names the lost point.
        shop.run(*re.search(r"`hivemind (backup rm [^`]*)`", shop.map_alerts()[DAMAGED])[1].split())
    assert not shop.map_alerts()

    with shop.hide(shop.target / "hivemind-repository.json"):
        shop.run("backup", "set", "shop", "--schedule", "@daily")
        (unprotected,) = shop.check()["unprotected"]
        assert (unprotected["reason"], unprotected["pending"]) == ("the last backup cannot be restored", True)
        assert "`hivemind backup passphrase`" in shop.run("status")


def test_the_advice_for_an_empty_location_or_a_missing_key_file_repairs_the_backups(shop):
    def read_messages():
        return shop.check()["message"], shop.run("backup", "run", "shop", fails=True), shop.map_alerts()[FAILED]

    shop.back_up("a")
    (shop.target / "hivemind-repository.json").unlink()
    for message in read_messages():
        assert "`hivemind backup passphrase`" in message
        assert "backup init" not in message
    shop.run("backup", "passphrase", "--passphrase-file", shop.home / "passphrase")
    shop.back_up("b")

    with shop.hide(shop.target):
        shop.target.mkdir()
        for message in read_messages():
            assert re.search("mount the disk. Only if .* `hivemind backup init`", message)
        # This fails if anything was written below the mount point.
        shop.target.rmdir()
    shop.back_up("c")

    shutil.rmtree(shop.target)
    shop.target.mkdir()
    assert all("`hivemind backup init`" in message for message in read_messages())
    shop.init()
    point, _ = shop.back_up("d")
    assert shop.observe() == (point, "passed", ["passed"], set())


def test_the_periodic_check_reports_missing_objects_until_their_loss_is_accepted(shop):
    def list_messages():
        return [each["message"] for each in shop.read("alert", "ls") if each["kind"] == "backup-incomplete"]

    shop.back_up("a")
    oldest = min(shop.target.glob("*/*/state/2*"))
    with shop.hide(oldest):
        shop.check()
        assert list_messages()
    shop.check()
    assert not list_messages()

    oldest.unlink()
    shop.back_up("b")
    (message,) = wait_until(list_messages, POLL_S + 60, poll_s=60)
    command = re.search(r"`hivemind backup (prune [^`]*)`", message)[1].replace("FILE", str(shop.home / "passphrase"))
    assert "gave up: the cluster state of" in run_offline(*command.split())
    shop.check()
    assert not list_messages()


def test_an_outdated_repository_copy_and_snapshots_without_a_manifest_are_reported(shop, tmp_path):
    old, _ = shop.back_up("a")
    copy = shutil.copytree(shop.target, tmp_path / "copy")
    uncopied, _ = shop.back_up("b")
    shop.target = copy
    shop.init()
    assert shop.observe() == (None, "damaged", ["passed"], {FAILED})

    (manifest := next(copy.glob(f"*/*/points/shop.{old}"))).write_bytes(b"damaged")
    assert manifest.name in shop.check()["check"]["problems"][0]
    assert manifest.name in shop.run("backup", "ls")
    manifest.unlink()
    new, _ = shop.back_up("c")
    # Without any manifest, the copy may be unfinished, so the packs are also kept for the last good point.
    assert set(shop.get_status("shop")["orphaned_points"]) == {old, uncopied}
    shop.run("backup", "rm", "shop", uncopied)
    assert f"`hivemind backup rm shop {old}`" in shop.map_alerts()[ORPHANED]
    shop.run("backup", "rm", "shop", old)
    assert shop.observe() == (new, "passed", ["passed"], set())
    assert not shop.check()["orphaned_points"]


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.soak)])
def test_a_failed_or_slow_check_does_not_count_as_passed(simulate, tmp_path, monkeypatch, nodes):
    wait_all_voting(cluster := simulate(nodes=nodes))
    shop, survey = Shop(cluster, tmp_path), Repository.survey
    shop.at = leader(cluster).number % nodes + 1
    point, objects = shop.back_up("a")

    async def fail(*_, **__):
        raise StoreUnavailable("the store is down")

    async def delay(*arguments, **options):
        await trio.sleep(20)
        return await survey(*arguments, **options)

    monkeypatch.setattr(Repository, "survey", fail)
    assert "the store is down" in shop.check()["check"]["problems"][0]
    assert shop.observe() == (point, "unchecked", ["unchecked"], set())

    monkeypatch.setattr(Repository, "survey", delay)
    objects[0].unlink()
    assert "the check is still running" in shop.run("backup", "status", "--check")
    wait_until(shop.list_alerts, 60, poll_s=10)


@pytest.mark.soak
def test_the_leader_repeats_a_check_only_when_needed(shop):
    (old, _), (_, objects) = shop.back_up("a"), shop.back_up("b")
    before = shop.get_status("shop")["check"]
    time.sleep(2 * POLL_S)
    assert shop.get_status("shop")["check"] == before
    with shop.hide(*shop.target.glob(f"*/*/points/shop.{old}")):
        wait_until(lambda: ORPHANED in shop.map_alerts(), POLL_S + 60, poll_s=60)
    wait_until(lambda: not shop.map_alerts(), POLL_S + 60, poll_s=60)
    objects[0].unlink()
    shop.run("backup", "verify", "shop", fails=True)
    wait_until(shop.list_alerts, POLL_S + 60, poll_s=60)
    assert objects[0].name in shop.run("backup", "verify", fails=True)


@pytest.mark.soak
def test_the_snapshots_of_an_interrupted_backup_are_not_reported_as_orphans(shop, monkeypatch):
    async def hang(*_):
        await trio.sleep_forever()

    monkeypatch.setattr(Repository, "write_point", hang)
    shop.run("backup", "run", "shop", "--detach")
    wait_until(lambda: list(shop.target.glob("*/*/restic/shop/snapshots/*")), 60)
    shop.cluster.node(1).kill9()
    time.sleep(2)  # Point IDs have whole seconds.
    shop.cluster.node(1).start()
    wait_all_voting(shop.cluster)
    wait_until(lambda: shop.get_status("shop")["status"] == "failed", 60, poll_s=2)
    assert (shop.check()["orphaned_points"], shop.map_alerts()) == ([], {})


@pytest.mark.needs("restic")
def test_restic_snapshots_are_tagged_with_the_project_and_incomplete_backups(shop):
    good, _ = shop.back_up("a")
    (shop.locate("uploads") / "state").write_bytes(SQLITE)
    shop.run("backup", "run", "shop", fails=True)
    (folder,) = shop.target.glob("*/*/restic/shop")
    snapshots = json.loads(run_restic(folder, "snapshots", "--json", passphrase="correct horse"))
    assert sorted((each["hostname"], each["tags"][0] == good, *each["tags"][1:]) for each in snapshots) == [
        ("shop", True, "hivemind:project"),
        ("shop", True, "uploads"),
        ("shop:incomplete", False, "hivemind:project", "hivemind:incomplete"),
        ("shop:incomplete", False, "uploads", "hivemind:incomplete"),
    ]
