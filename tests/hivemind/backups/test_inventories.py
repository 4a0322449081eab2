"""One inventory decides whether a repository is complete. Copies are generated that lack any object or any folder."""

from __future__ import annotations

import os
import random
import re
import shutil
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import msgspec
import pytest
import trio
from click.testing import CliRunner
from msgspec.structs import replace

from consensus import clock
from consensus.log.feature_levels import INVENTORIES as INVENTORY_LEVEL
from consensus.model.recovery_point import PointRetention, RecoveryPoint, VolumeEntry, make_point_id
from consensus.model.stack_backup_contents import StackContents, encode_contents
from hivemind.backups.inventory_recording import record_inventory
from hivemind.backups.retention_safeguards import list_points_exempt_from_pruning
from hivemind.cli.commands.backups.backup import backup
from hivemind.recovery.cluster_restore_plan import plan_cluster_restore
from runtime.backups.clusters import saved_states
from runtime.backups.completeness.check import Scope, check_repository
from runtime.backups.repository.encrypted_store import EncryptedStore
from runtime.backups.repository.inventories import INVENTORIES, KEPT, InventoryStore
from runtime.backups.repository.repository import Repository
from runtime.backups.repository_archive import RepositoryArchive
from runtime.backups.restore.recovery_point_replay import plan_replay
from runtime.databases.wal_catalog import BaseBackupEntry, BaseFacts, Chunk
from runtime.stores.location import DirectoryLocation
from runtime.stores.store import StoreError
from runtime.volumes.archives import encryption
from tests.sim.cluster.test_disaster_recovery import Site
from tests.support.restic import run_restic
from tests.support.simulated.cluster import SimulatedCluster

pytestmark = pytest.mark.slow
ONE = PointRetention(last=1, daily=0, weekly=0, monthly=0)
FACTS = msgspec.json.encode(BaseFacts(major=18, image="db", directory="", preloaded="", segment_bytes=1 << 20))
UNLISTED = re.compile(r"clusters/[^/]+/state/(lineage|order)|restic(/passkey)?")
"""The objects that no restore needs."""


class Copy:
    """A copy of a repository with a lost cluster and its successor, whose part the test continues to write."""

    def __init__(self, home: Path):
        self.home, self.root = home, home / "repository"
        (home / "volume").mkdir(exist_ok=True)
        trio.run(self._unlock)

    async def _unlock(self):
        unlocked = await Repository.unlock(DirectoryLocation(self.root), (self.home / "passphrase").read_text())
        found, _ = await saved_states.read_incarnations(unlocked)
        (own,) = (each for each in found if each.lineage.earlier_ids)
        self.key, self.lineage, self.cluster = unlocked.key, own.lineage, own.lineage.id
        self.saved, image = await saved_states.read_state(unlocked, self.cluster, own.times_s[0])
        self.state, self.now_s = image.state, own.times_s[0]

    def open(self):
        """Return a handle that shares nothing with the others, as in another process."""
        return Repository(DirectoryLocation(self.root), self.key, self.cluster)

    def keep(self, retention):
        policy = self.state.backup_policy
        policy = replace(policy, settings=replace(policy.settings, keep=retention, keep_hours=0))
        self.state = replace(self.state, backup_policies=self.state.backup_policies.set(policy.id, policy))

    async def back_up(self, stack, *, with_wal=False, records=True):
        repository, self.now_s = self.open(), self.now_s + 1
        point_id, number = make_point_id(self.now_s, stack), int(self.now_s)
        (self.home / "volume/file").write_text(point_id)
        async with repository.begin_files(stack, point_id, None, volume="data") as files:
            await files.upload(self.home / "volume")
            entry = VolumeEntry(name="data", consistency="snapshot", line="ab", data=await files.finish())
        point = RecoveryPoint(
            id=point_id, incarnation=self.cluster, name=stack, at_s=self.now_s, number=number, volumes=(entry,)
        )
        point = await repository.write_point(point, encode_contents(StackContents(namespace=stack)))
        if with_wal:
            await self.archive_wal(base=number)
            await self.archive_wal()
        if records:
            await record_inventory(repository, self.state, wal_of=[stack])
        return point

    async def archive_wal(self, base=None):
        archive, self.now_s = RepositoryArchive(self.open(), "db", "data", [self.cluster]), self.now_s + 1
        history, at_ms = await archive.name_history("ab", "1"), int(self.now_s * 1000)
        end = (await archive.read_catalog()).map_timeline_ends(history).get(1, 0)
        if base is not None:
            await archive.write(BaseBackupEntry(history, 1, end, end, at_ms, base), FACTS)
        await archive.write(Chunk(history, 1, end, end + 1, at_ms), b"x")

    def run(self, command, *options):
        words = [command, self.root, "--passphrase-file", self.home / "passphrase", *options]
        return CliRunner().invoke(backup, list(map(str, words)), catch_exceptions=False)

    def verify(self, *options, passes=True):
        done = self.run("export", "--verify", *options)
        assert done.exit_code == (0 if passes else 1), done.output
        return done.stderr

    async def list_losses(self):
        return [loss.key for each in await check_repository(self.open(), Scope()) for loss in each.losses]

    def list_files(self):
        return {path for path in self.root.rglob("*") if path.is_file()}

    def list_inventories(self):
        return sorted((self.root / INVENTORIES / self.cluster).iterdir())

    @contextmanager
    def without(self, *paths):
        for number, path in enumerate(paths):
            path.rename(self.home / f"away-{number}")
        yield
        for number, path in enumerate(paths):
            (self.home / f"away-{number}").rename(path)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    home = tmp_path_factory.mktemp("original")
    with SimulatedCluster(data_dir=tmp_path_factory.mktemp("cluster"), nodes=1) as cluster:
        site = Site(cluster, home)
        site.deploy("shop")
        site.write("first")
        site.run("backup", "run")
        site.lose()
        site.restore()
        time.sleep(1)  # Simulated time, by which the points are named.
        site.run("backup", "run")
        return home, encryption.MEMORY_BYTES


@pytest.fixture
def copy(original, tmp_path, monkeypatch):
    monkeypatch.setattr(encryption, "MEMORY_BYTES", original[1])
    monkeypatch.setattr(os, "fsync", lambda _: None)
    made = Copy(shutil.copytree(original[0], tmp_path / "copy"))
    monkeypatch.setattr(clock, "now_s", lambda: made.now_s)
    return made


def run(function, *arguments, **options):
    return trio.run(partial(function, *arguments, **options))


def test_a_copy_that_lacks_any_object_or_folder_fails_and_the_newest_complete_inventory_is_reported(copy):
    """An object is first needed by the inventory that follows it, so the one before that is still complete."""
    complete_without, before = {}, copy.list_files()
    for _ in range(2):
        number = len(copy.list_inventories())
        run(copy.back_up, "db", with_wal=True)
        complete_without |= dict.fromkeys(copy.list_files() - before, number)
        before = copy.list_files()
    assert len(re.findall(r"complete as of [0-9-]+ [0-9:]+ UTC", copy.verify())) == 2
    own, wrong = copy.root / INVENTORIES / copy.cluster, []
    for path in sorted(copy.root.rglob("*")):
        name = path.relative_to(copy.root).as_posix()
        if name.startswith(INVENTORIES) and path.is_file():
            continue
        numbers = [complete_without.get(each) for each in (path, *path.rglob("*")) if each.is_file()]
        with copy.without(path):
            done = copy.run("export", "--verify")
        if path in (own, own.parent):
            expected = 0, "not provably complete"
        elif UNLISTED.fullmatch(name) or not numbers:
            expected = 0, "complete as of"
        elif None in numbers:
            expected = 1, ""
        else:
            expected = 1, f"The newest complete inventory is number {min(numbers)},"
        if done.exit_code != expected[0] or expected[1] not in done.stderr:
            wrong.append(f"without {name}: expected {expected}, got {done.exit_code}: {done.stderr}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("pattern", ["state/2*", "wal/*/*/*.base.*", "wal/*/*/*.wal.*"])
def test_an_object_that_is_listed_but_unreadable_fails(copy, pattern):
    for _ in range(2):
        run(copy.back_up, "db", with_wal=True)
    for path in (copy.root / "clusters" / copy.cluster).glob(pattern):
        path.write_bytes((intact := path.read_bytes())[:-1])
        assert "are incomplete" in copy.verify(passes=False), path
        path.write_bytes(intact)


def test_a_missing_or_damaged_inventory_leaves_the_earlier_one(copy):
    run(copy.back_up, "db")
    *_, earlier, newest = copy.list_inventories()
    with copy.without(newest):
        assert f"(inventory {int(earlier.name[:10])})" in copy.verify()
    for data in (newest.read_bytes()[:-1], earlier.read_bytes()):
        newest.write_bytes(data)
        assert f"complete inventory is number {int(earlier.name[:10])}," in copy.verify(passes=False)
    run(record_inventory, copy.open(), copy.state)
    copy.verify()


def test_a_fully_missing_point_is_reported_until_a_user_accepts_the_loss(copy):
    older, before = run(copy.back_up, "shop"), copy.list_files()
    lost = run(copy.back_up, "shop")
    for path in copy.list_files() - before - set(copy.list_inventories()):
        path.unlink()
    run(record_inventory, copy.open(), copy.state)
    for options in ((), ("shop",)):
        assert f"recovery point {lost.id} of stack shop is missing" in copy.verify(*options, passes=False)
    copy.verify("--point", older.id)
    assert list(run(copy.open().survey, "shop", before_s=copy.now_s).damaged) == [lost.id]
    plan = run(plan_cluster_restore, copy.open(), point=None, cluster=None)
    assert not plan.stacks
    assert [(each.fallback.point, f"{lost.id} of stack shop is missing" in each.problem) for each in plan.damaged] == [
        (older.id, True)
    ]
    plan = run(plan_cluster_restore, copy.open(), point=older.id, cluster=None)
    assert [each.point for each in plan.stacks] == [older]
    assert copy.run("prune", "--delete", lost.id).exit_code == 0
    copy.verify()


def test_a_manifest_that_was_damaged_before_any_inventory_named_it_fails(copy):
    point = run(copy.back_up, "shop", records=False)
    next(copy.root.rglob(f"shop.{point.id}")).write_bytes(b"damaged")
    for _ in range(2):
        run(record_inventory, copy.open(), copy.state)
        assert copy.verify(passes=False).count(f"recovery point {point.id} of stack shop is damaged") == 1
    assert copy.run("prune", "--delete", point.id).exit_code == 0
    copy.verify()


def test_lost_states_wal_and_clusters_stay_in_later_inventories_until_the_loss_is_accepted(copy):
    run(copy.back_up, "db", with_wal=True)
    own, lost = copy.root / "clusters" / copy.cluster, copy.lineage.earlier_ids[0]
    max(own.glob("wal/*/*/*.wal.*")).unlink()
    min(own.glob("state/2*")).write_bytes(b"damaged")
    for folder in ("clusters", INVENTORIES):
        shutil.rmtree(copy.root / folder / lost)
    for options in ((), ("--accept-loss", "--dry-run")):
        assert copy.run("prune", *options).exit_code == 0
        said = copy.verify(passes=False)
        assert all(text in said for text in ("the cluster state of", "lacks the WAL from position", lost)), said
    assert copy.run("prune", "--accept-loss").stderr.count("gave up") == 3
    copy.now_s += 7 * 86400
    run(record_inventory, copy.open(), copy.state)
    copy.verify()


def test_lost_wal_leaves_the_inventory_with_the_next_base_backup(copy):
    run(copy.back_up, "db", with_wal=True)
    shutil.rmtree(copy.root / "clusters" / copy.cluster / "wal")
    run(copy.back_up, "db")
    copy.verify(passes=False)
    run(copy.back_up, "db", with_wal=True)
    copy.verify()


def test_a_replay_reports_the_loss_of_the_newest_wal(copy):
    point = run(copy.back_up, "db", with_wal=True)
    assert run(plan_replay, copy.open(), point, point.volumes[0])[1] == []
    max(copy.root.glob("clusters/*/wal/*/*/*.wal.*")).unlink()
    (warning,) = run(plan_replay, copy.open(), point, point.volumes[0])[1]
    assert "but the repository lacks those after" in warning


def test_wal_is_required_before_its_first_base_backup_entry_is_archived(copy):
    run(copy.archive_wal)
    run(copy.back_up, "db")
    copy.verify()
    with copy.without(copy.root / "clusters" / copy.cluster / "wal"):
        copy.verify(passes=False)


def test_a_live_copy_may_lack_any_object_that_is_newer_than_its_inventory(copy):
    run(copy.back_up, "db", with_wal=True)
    listed, before = run(copy.back_up, "shop"), copy.list_files()
    newer = run(copy.back_up, "shop", with_wal=False, records=False)
    for _ in range(3):
        run(copy.archive_wal)
    for path in sorted(copy.list_files() - before):
        with copy.without(path):
            assert "complete as of" in copy.verify(), path
            plan = run(plan_cluster_restore, copy.open(), point=None, cluster=None)
            (chosen,) = (each.point for each in plan.stacks if each.point.name == "shop")
            run(copy.open().check_point, chosen)
            assert chosen in (listed, newer)


@pytest.mark.needs("restic")
def test_restic_does_not_notice_inventories(copy):
    restic, passphrase = copy.root / "clusters" / copy.cluster / "restic/shop", (copy.home / "passphrase").read_text()
    assert "no errors" in run_restic(restic, "check", "--read-data", passphrase=passphrase.strip())
    assert min(copy.root.iterdir()).name == INVENTORIES


def test_the_prune_of_an_older_version_is_not_damage(copy):
    copy.keep(ONE)
    for _ in range(3):
        run(copy.back_up, "shop")
    for _ in range(12):
        copy.now_s += 1
        run(saved_states.write_state, copy.open(), copy.lineage, copy.saved, copy.now_s)
        run(record_inventory, copy.open(), copy.state)
    before = copy.list_files()
    # That version neither reads nor writes inventories.
    with copy.without(copy.root / INVENTORIES):
        points = run(copy.open().list_points, "shop", copy.cluster).points
        protect = list_points_exempt_from_pruning(copy.state, "shop", points, copy.now_s)
        assert run(copy.open().prune, "shop", ONE, before_s=copy.now_s, protect=protect).points
        run(saved_states.prune_states, copy.open(), [each.at_s for each in run(copy.open().list_points).points])
    assert {"points", "state"} <= {each.parent.name for each in before - copy.list_files()}
    copy.verify()
    assert not run(copy.open().survey, "shop", before_s=copy.now_s).damaged


def test_a_cluster_with_older_nodes_gets_no_inventory(copy):
    shutil.rmtree(copy.root / INVENTORIES)
    cluster = replace(copy.state.cluster, feature_level=INVENTORY_LEVEL - 1)
    copy.state = replace(copy.state, cluster=cluster)
    run(copy.open().remove_point, run(copy.back_up, "shop"))
    assert copy.verify().count("not provably complete") == 2


@pytest.mark.parametrize("is_full", [False, True])
def test_a_prune_writes_the_inventory_before_it_deletes_and_a_full_store_is_still_pruned(copy, monkeypatch, is_full):
    point, _ = run(copy.back_up, "shop"), run(copy.back_up, "shop")
    put, remove_many, is_listed = EncryptedStore.put, EncryptedStore.remove_many, []

    async def put_unless_full(store, name, data):
        if is_full and not is_listed:
            raise StoreError("No space left on device")
        return await put(store, name, data)

    async def observe(store, names):
        if f"shop.{point.id}" in names:
            newest = await copy.open().open_inventories(copy.cluster).read_newest()
            is_listed.append(newest.inventory.lists_point("shop", point.id))
        await remove_many(store, names)

    monkeypatch.setattr(EncryptedStore, "put", put_unless_full)
    monkeypatch.setattr(EncryptedStore, "remove_many", observe)
    run(copy.open().remove_point, point)
    run(copy.open().prune, "shop", PointRetention(last=9), before_s=copy.now_s + 1)
    assert is_listed == [is_full]
    copy.verify()


@pytest.mark.parametrize("seed", range(4))
def test_concurrent_writers_neither_hide_nor_revive_anything(copy, monkeypatch, seed):
    """Each writer is held between its listing and its write, while a random number of the others finish."""
    doomed = [run(copy.back_up, "old") for _ in range(3)]
    kept = [run(copy.back_up, f"new-{number}", records=False) for number in range(3)]
    chance, put, held = random.Random(seed), EncryptedStore.put, []
    writers = [partial(copy.open().remove_point, each) for each in doomed]
    writers += [partial(record_inventory, copy.open(), copy.state) for _ in kept]
    chance.shuffle(writers)

    async def put_late(store, name, data):
        held.append(name)
        for _ in range(chance.randint(1, 3)):
            if writers:
                await writers.pop()()
        return await put(store, name, data)

    monkeypatch.setattr(EncryptedStore, "put", put_late)
    while writers:
        run(writers.pop())
    assert set(held) <= {each.name for each in copy.list_inventories()}
    assert len({name[:10] for name in held}) < len(held) == 6
    for _ in range(2):
        inventory = run(copy.open().open_inventories(copy.cluster).read_newest).inventory
        assert [inventory.lists_point(each.name, each.id) for each in (*doomed, *kept)] == [False] * 3 + [True] * 3
        assert run(copy.list_losses) == []
        run(record_inventory, copy.open(), copy.state)


def test_a_backup_reads_one_inventory_and_a_prune_bounds_their_number(copy, monkeypatch):
    repository, read, names = copy.open(), InventoryStore.read, []
    for _ in range(KEPT + 5):
        run(record_inventory, repository, copy.state, wal_of=())

    async def count(store, name):
        names.append(name)
        return await read(store, name)

    with monkeypatch.context() as patch:
        patch.setattr(InventoryStore, "read", count)
        run(copy.back_up, "shop")
    assert len(names) == 1
    assert copy.run("prune").exit_code == 0
    assert len(copy.list_inventories()) == KEPT + 1
    copy.verify()
