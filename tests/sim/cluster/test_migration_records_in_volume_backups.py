"""Tests that the backups of a single volume include its migration records."""

import json

import pytest

from consensus.log import feature_levels
from tests.sim.cluster.test_migration_records import open_shop
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def shop(tmp_path):
    with open_shop(tmp_path) as made:
        yield made


def back_up_before_and_after_a_newer_migration(shop, back_up):
    shop.deploy(1)
    before = back_up("before")
    shop.deploy(2)
    shop.run("rollback", "shop")
    shop.take_runs()
    return before, back_up("after")


def count_runs_after(shop, *restore):
    shop.run("stack", "stop", "shop")
    shop.run("volume", *restore, "-n", "shop", "--yes")
    return shop.count_runs_at_restart()


def test_a_downloaded_archive_carries_the_migration_record_to_any_cluster(tmp_path):
    def download(name):
        shop.run("volume", "backup", "data", tmp_path / name, "-n", "shop")
        return tmp_path / name

    for name in ("first", "second", "older"):
        (tmp_path / name).mkdir()
    with open_shop(tmp_path / "first") as shop:
        before, after = back_up_before_and_after_a_newer_migration(shop, download)
        assert [count_runs_after(shop, "restore", "data", each) for each in (before, after)] == [1, 0]
    with open_shop(tmp_path / "second") as shop:
        shop.deploy(1)
        shop.take_runs()
        assert count_runs_after(shop, "restore", "data", after) == 0
    with pytest.MonkeyPatch.context() as old:
        old.setattr(feature_levels, "LEVEL", feature_levels.MIGRATION_RECORDS - 1)
        with open_shop(tmp_path / "older") as shop:
            shop.run("volume", "create", "data")
            shop.run("volume", "restore", "data", after, "--yes")


@pytest.mark.parametrize("options", [pytest.param((), marks=pytest.mark.soak), ("--incremental",)])
def test_a_scheduled_backup_carries_the_migration_record(shop, options):
    def run_schedule(name):
        if name == "before":
            (target := shop.folder / "target").mkdir()
            create = "create", "nightly", "--volume", "data", "--schedule", "@yearly", "--directory", target
            shop.run("volume", "backup-schedule", *create, *options, "-n", "shop")
        shop.run("volume", "backup-schedule", "run", "nightly", "-n", "shop", "--wait")
        listed = shop.run("volume", "backup-schedule", "backups", "nightly", "-n", "shop", "-o", "json")
        return json.loads(listed)[0]["name"]

    backups = back_up_before_and_after_a_newer_migration(shop, run_schedule)
    assert [count_runs_after(shop, "backup-schedule", "restore", "nightly", each) for each in backups] == [1, 0]


def test_the_status_names_the_migration_that_a_restored_volume_lacks(shop):
    def list_steps():
        return [each["command"] for each in json.loads(shop.run("stack", "info", "shop", "-o", "json"))["next_steps"]]

    shop.deploy(1)
    shop.run("volume", "backup", "data", shop.folder / "old", "-n", "shop")
    (shop.folder / "target").mkdir()
    (passphrase := shop.folder / "passphrase").write_text("correct horse")
    shop.run("backup", "init", shop.folder / "target", "--passphrase-file", passphrase, "--schedule", "off")
    shop.run("backup", "run", "shop")
    shop.deploy(2)
    shop.run("stop", "db", "-n", "shop")
    shop.run("volume", "restore", "data", shop.folder / "old", "-n", "shop", "--yes")
    shop.run("start", "db", "-n", "shop")
    shop.take_runs()
    assert list_steps() == [["stack", "restart", "shop"]]
    shop.run("stack", "restart", "shop")
    assert (wait_until(shop.take_runs, 60, "the migration", poll_s=1), list_steps()) == ([2], [])

    # This restore restarts the volume's dependents, so the migration runs at once.
    shop.run("backup", "restore", "shop", "--volume", "data")
    assert (shop.take_runs(), list_steps()) == ([2], [])
