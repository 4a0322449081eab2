"""Tests the handling of damaged backup objects, orphaned snapshots and failed backups, through the CLI."""

import random
import time
from functools import partial

import pytest

from runtime.backups.repository.repository import Repository
from runtime.backups.repository.restic.blobs import BlobStore
from runtime.stores.retries import StoreUnavailable
from tests.sim.cluster import test_clones
from tests.sim.cluster.test_append_only_backups import run_offline
from tests.sim.cluster.test_backup_status import DAMAGED, ORPHANED, Shop
from tests.sim.cluster.test_backup_verification import list_packs
from tests.support.damage import DAMAGES, damage_object, emulate_bad_sectors
from tests.support.restic import run_restic

pytestmark = pytest.mark.slow
shop, overlay = test_clones.shop, test_clones.overlay


@pytest.fixture
def owner(simulate, tmp_path, monkeypatch):
    emulate_bad_sectors(monkeypatch, tmp_path / "target")
    return Shop(simulate(nodes=1), tmp_path)


def test_unreadable_specs_are_salvaged_and_a_pinned_orphan_needs_two_confirmations(owner, tmp_path):
    old, _ = owner.back_up("a")
    owner.run("backup", "pin", "shop", old)
    damage_object(contents := next(owner.target.glob("*/*/data/shop/*.contents")), "unreadable")
    owner.back_up("b")
    assert contents.name in owner.map_alerts()[DAMAGED]
    restore = ("backup", "restore", "shop", "--point", old, "--yes")
    assert "--salvage" in owner.run(*restore, fails=True)
    owner.run(*restore, "--salvage")
    assert "a" * 1000 in [path.read_text() for path in (tmp_path / "cluster").rglob("logo")]

    next(owner.target.glob(f"*/*/points/shop.{old}")).unlink()
    owner.run("backup", "run", "shop")
    owner.run("backup", "run")
    assert list(owner.map_alerts()) == [ORPHANED]
    assert "backup unpin" in owner.run("backup", "rm", "shop", old, fails=True)
    owner.run("backup", "unpin", "shop", old)
    run_offline("prune", owner.target, "--passphrase-file", tmp_path / "passphrase", "--delete", old)
    assert not list(owner.target.rglob(f"*{old}*"))
    assert not owner.check()["orphaned_points"]


@pytest.mark.needs("restic")
@pytest.mark.parametrize(
    "pause", ["restore", *(pytest.param(each, marks=pytest.mark.soak) for each in ("manifest", "none"))]
)
def test_restic_reads_a_repaired_backup_even_while_retention_pauses(owner, tmp_path, pause):
    (owner.locate("uploads") / "photo").write_bytes(photo := random.Random(0).randbytes(50_000))
    old, _ = owner.back_up("a")
    (folder,) = owner.target.glob("*/*/restic/shop")
    if pause == "restore":
        owner.run("backup", "restore", "shop", "--yes")
        (index := min(folder.glob("index/*"), key=lambda path: path.stat().st_size)).write_bytes(b"damaged")
        (folder / "marks").mkdir(exist_ok=True)
        (folder / "marks" / index.name).touch()
    elif pause == "manifest":
        next(owner.target.glob(f"*/*/points/shop.{old}")).write_bytes(b"damaged")
    for pack in folder.glob("data/*/*"):
        pack.write_bytes(b"truncated")
    owner.check()
    new = owner.read("backup", "run", "shop")[0]["point"]

    # restic picks any of a blob's copies, so a restore alone could pass by chance.
    restic = partial(run_restic, folder, passphrase="correct horse")
    blobs = restic("list", "blobs").splitlines()
    assert len(blobs) == len(set(blobs))
    restic("restore", "latest", "--tag", f"{new},uploads", "--target", tmp_path / "out")
    assert (tmp_path / "out/volume/photo").read_bytes() == photo


def test_failures_during_an_outage_leave_no_orphans(owner, monkeypatch):
    async def fail(*_, **__):
        patch.setattr(Repository, "check", fail)
        patch.setattr(Repository, "record_failures", fail)
        raise StoreUnavailable("the store is down")

    with monkeypatch.context() as patch:
        patch.setattr(Repository, "write_point", fail)
        for _ in range(3):
            owner.run("backup", "run", "shop", fails=True)
            time.sleep(1)  # Simulated time; point IDs have whole seconds.
    assert (remains := list(owner.target.glob("*/*/restic/shop/snapshots/*")))
    owner.back_up("a")
    assert (owner.map_alerts(), [each for each in remains if each.exists()]) == ({}, [])


@pytest.mark.soak
@pytest.mark.parametrize("damage", DAMAGES[:4])
def test_damaged_cluster_states_stop_no_backup(owner, tmp_path, damage):
    owner.run("backup", "run")
    for path in list(owner.target.glob("*/*/state/*")):
        damage_object(path, damage)
    time.sleep(1)  # Simulated time, by which the cluster states are named.
    owner.run("backup", "run")
    run_offline("prune", owner.target, "--passphrase-file", tmp_path / "passphrase")


@pytest.mark.soak
@pytest.mark.parametrize("budget", [1000, 1 << 30])
def test_a_backup_after_a_failed_restore_test_stays_within_the_download_budget(shop, monkeypatch, budget):
    emulate_bad_sectors(monkeypatch, shop.target)
    shop.find_rows().write_bytes(random.Random(0).randbytes(50_000))
    shop.back_up()
    shop.run("backup", "set", "--verify-budget", budget)
    damage_object(pack := list_packs(shop)[0], "unreadable")
    assert f"{pack.name} is unreadable" in shop.run("backup", "verify", fails=True)
    verify, verified = BlobStore.verify_pack, []
    monkeypatch.setattr(BlobStore, "verify_pack", lambda blobs, each: verified.append(each) or verify(blobs, each))
    shop.run("backup", "run")
    assert bool(verified) == (budget > 50_000)
    shop.run("backup", "verify")
