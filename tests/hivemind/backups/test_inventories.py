"""Tests that the inventory shows whether a repository is complete, using copies that lack an object or folder."""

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
UNLISTED = re.compile(r"clusters/[^/]+/(state/(lineage|order)|key-[0-9a-f]+)|restic(/passkey)?")
"""The objects that no restore needs."""


class RepositoryCopy:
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
def original_repository(tmp_path_factory):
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
def repository_copy(original_repository, tmp_path, monkeypatch):
    monkeypatch.setattr(encryption, "MEMORY_BYTES", original_repository[1])
    monkeypatch.setattr(os, "fsync", lambda _: None)
    made = RepositoryCopy(shutil.copytree(original_repository[0], tmp_path / "copy"))
    monkeypatch.setattr(clock, "now_s", lambda: made.now_s)
    return made


def run_async(function, *arguments, **options):
    return trio.run(partial(function, *arguments, **options))


@pytest.mark.soak
def test_verify_fails_for_any_missing_object_and_reports_the_newest_complete_inventory(repository_copy):
    """An object is first needed by the inventory that follows it, so the one before that is still complete."""
    complete_without, before = {}, repository_copy.list_files()
    for _ in range(2):
        number = len(repository_copy.list_inventories())
        run_async(repository_copy.back_up, "db", with_wal=True)
        complete_without |= dict.fromkeys(repository_copy.list_files() - before, number)
        before = repository_copy.list_files()
    assert len(re.findall(r"complete as of [0-9-]+ [0-9:]+ UTC", repository_copy.verify())) == 2
    own, wrong = repository_copy.root / INVENTORIES / repository_copy.cluster, []
    for path in sorted(repository_copy.root.rglob("*")):
        name = path.relative_to(repository_copy.root).as_posix()
        if name.startswith(INVENTORIES) and path.is_file():
            continue
        numbers = [complete_without.get(each) for each in (path, *path.rglob("*")) if each.is_file()]
        with repository_copy.without(path):
            done = repository_copy.run("export", "--verify")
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
def test_verify_fails_for_a_listed_but_unreadable_object(repository_copy, pattern):
    for _ in range(2):
        run_async(repository_copy.back_up, "db", with_wal=True)
    for path in (repository_copy.root / "clusters" / repository_copy.cluster).glob(pattern):
        path.write_bytes((intact := path.read_bytes())[:-1])
        assert "are incomplete" in repository_copy.verify(passes=False), path
        path.write_bytes(intact)


def test_a_missing_or_damaged_inventory_falls_back_to_the_previous_one(repository_copy):
    run_async(repository_copy.back_up, "db")
    *_, earlier, newest = repository_copy.list_inventories()
    with repository_copy.without(newest):
        assert f"(inventory {int(earlier.name[:10])})" in repository_copy.verify()
    for data in (newest.read_bytes()[:-1], earlier.read_bytes()):
        newest.write_bytes(data)
        assert f"complete inventory is number {int(earlier.name[:10])}," in repository_copy.verify(passes=False)
    run_async(record_inventory, repository_copy.open(), repository_copy.state)
    repository_copy.verify()


def test_a_missing_recovery_point_is_reported_until_a_user_accepts_the_loss(repository_copy):
    older, before = run_async(repository_copy.back_up, "shop"), repository_copy.list_files()
    lost = run_async(repository_copy.back_up, "shop")
    for path in repository_copy.list_files() - before - set(repository_copy.list_inventories()):
        path.unlink()
    run_async(record_inventory, repository_copy.open(), repository_copy.state)
    for options in ((), ("shop",)):
        assert f"recovery point {lost.id} of stack shop is missing" in repository_copy.verify(*options, passes=False)
    repository_copy.verify("--point", older.id)
    assert list(run_async(repository_copy.open().survey, "shop", before_s=repository_copy.now_s).damaged) == [lost.id]
    plan = run_async(plan_cluster_restore, repository_copy.open(), point=None, cluster=None)
    assert not plan.stacks
    assert [(each.fallback.point, f"{lost.id} of stack shop is missing" in each.problem) for each in plan.damaged] == [
        (older.id, True)
    ]
    plan = run_async(plan_cluster_restore, repository_copy.open(), point=older.id, cluster=None)
    assert [each.point for each in plan.stacks] == [older]
    assert repository_copy.run("prune", "--delete", lost.id).exit_code == 0
    repository_copy.verify()


def test_verify_fails_for_a_manifest_damaged_before_the_first_inventory_listed_it(repository_copy):
    point = run_async(repository_copy.back_up, "shop", records=False)
    next(repository_copy.root.rglob(f"shop.{point.id}")).write_bytes(b"damaged")
    for _ in range(2):
        run_async(record_inventory, repository_copy.open(), repository_copy.state)
        assert repository_copy.verify(passes=False).count(f"recovery point {point.id} of stack shop is damaged") == 1
    assert repository_copy.run("prune", "--delete", point.id).exit_code == 0
    repository_copy.verify()


def test_missing_cluster_states_and_wal_are_reported_until_the_loss_is_accepted(repository_copy):
    run_async(repository_copy.back_up, "db", with_wal=True)
    own, lost = repository_copy.root / "clusters" / repository_copy.cluster, repository_copy.lineage.earlier_ids[0]
    max(own.glob("wal/*/*/*.wal.*")).unlink()
    min(own.glob("state/2*")).write_bytes(b"damaged")
    for folder in ("clusters", INVENTORIES):
        shutil.rmtree(repository_copy.root / folder / lost)
    for options in ((), ("--accept-loss", "--dry-run")):
        assert repository_copy.run("prune", *options).exit_code == 0
        said = repository_copy.verify(passes=False)
        assert all(text in said for text in ("the cluster state of", "lacks the WAL from position", lost)), said
    assert repository_copy.run("prune", "--accept-loss").stderr.count("gave up") == 3
    repository_copy.now_s += 7 * 86400
    run_async(record_inventory, repository_copy.open(), repository_copy.state)
    repository_copy.verify()


def test_missing_wal_is_dropped_from_the_inventory_after_the_next_base_backup(repository_copy):
    run_async(repository_copy.back_up, "db", with_wal=True)
    shutil.rmtree(repository_copy.root / "clusters" / repository_copy.cluster / "wal")
    run_async(repository_copy.back_up, "db")
    repository_copy.verify(passes=False)
    run_async(repository_copy.back_up, "db", with_wal=True)
    repository_copy.verify()


def test_a_replay_plan_warns_about_missing_recent_wal(repository_copy):
    point = run_async(repository_copy.back_up, "db", with_wal=True)
    assert run_async(plan_replay, repository_copy.open(), point, point.volumes[0])[1] == []
    max(repository_copy.root.glob("clusters/*/wal/*/*/*.wal.*")).unlink()
    (warning,) = run_async(plan_replay, repository_copy.open(), point, point.volumes[0])[1]
    assert "but the repository lacks those after" in warning


def test_wal_is_required_before_its_first_base_backup_entry_is_archived(repository_copy):
    run_async(repository_copy.archive_wal)
    run_async(repository_copy.back_up, "db")
    repository_copy.verify()
    with repository_copy.without(repository_copy.root / "clusters" / repository_copy.cluster / "wal"):
        repository_copy.verify(passes=False)


def test_a_copy_of_a_live_repository_may_lack_objects_newer_than_its_inventory(repository_copy):
    run_async(repository_copy.back_up, "db", with_wal=True)
    listed, before = run_async(repository_copy.back_up, "shop"), repository_copy.list_files()
    newer = run_async(repository_copy.back_up, "shop", with_wal=False, records=False)
    for _ in range(3):
        run_async(repository_copy.archive_wal)
    for path in sorted(repository_copy.list_files() - before):
        with repository_copy.without(path):
            assert "complete as of" in repository_copy.verify(), path
            plan = run_async(plan_cluster_restore, repository_copy.open(), point=None, cluster=None)
            (chosen,) = (each.point for each in plan.stacks if each.point.name == "shop")
            run_async(repository_copy.open().check_point, chosen)
            assert chosen in (listed, newer)


@pytest.mark.needs("restic")
def test_restic_check_ignores_inventory_files(repository_copy):
    restic, passphrase = (
        repository_copy.root / "clusters" / repository_copy.cluster / "restic/shop",
        (repository_copy.home / "passphrase").read_text(),
    )
    assert "no errors" in run_restic(restic, "check", "--read-data", passphrase=passphrase.strip())
    assert min(repository_copy.root.iterdir()).name == INVENTORIES


def test_pruning_by_an_older_version_is_not_reported_as_damage(repository_copy):
    repository_copy.keep(ONE)
    for _ in range(3):
        run_async(repository_copy.back_up, "shop")
    for _ in range(12):
        repository_copy.now_s += 1
        run_async(
            saved_states.write_state,
            repository_copy.open(),
            repository_copy.lineage,
            repository_copy.saved,
            repository_copy.now_s,
        )
        run_async(record_inventory, repository_copy.open(), repository_copy.state)
    before = repository_copy.list_files()
    # That version neither reads nor writes inventories.
    with repository_copy.without(repository_copy.root / INVENTORIES):
        points = run_async(repository_copy.open().list_points, "shop", repository_copy.cluster).points
        protect = list_points_exempt_from_pruning(repository_copy.state, "shop", points, repository_copy.now_s)
        assert run_async(
            repository_copy.open().prune, "shop", ONE, before_s=repository_copy.now_s, protect=protect
        ).points
        run_async(
            saved_states.prune_states,
            repository_copy.open(),
            [each.at_s for each in run_async(repository_copy.open().list_points).points],
        )
    assert {"points", "state"} <= {each.parent.name for each in before - repository_copy.list_files()}
    repository_copy.verify()
    assert not run_async(repository_copy.open().survey, "shop", before_s=repository_copy.now_s).damaged


def test_a_cluster_with_older_nodes_gets_no_inventory(repository_copy):
    shutil.rmtree(repository_copy.root / INVENTORIES)
    cluster = replace(repository_copy.state.cluster, feature_level=INVENTORY_LEVEL - 1)
    repository_copy.state = replace(repository_copy.state, cluster=cluster)
    run_async(repository_copy.open().remove_point, run_async(repository_copy.back_up, "shop"))
    assert repository_copy.verify().count("not provably complete") == 2


@pytest.mark.parametrize("is_full", [False, True])
def test_prune_writes_the_inventory_before_deleting_and_works_on_a_full_store(repository_copy, monkeypatch, is_full):
    point, _ = run_async(repository_copy.back_up, "shop"), run_async(repository_copy.back_up, "shop")
    put, remove_many, is_listed = EncryptedStore.put, EncryptedStore.remove_many, []

    async def put_unless_full(store, name, data):
        if is_full and not is_listed:
            raise StoreError("No space left on device")
        return await put(store, name, data)

    async def observe(store, names):
        if f"shop.{point.id}" in names:
            newest = await repository_copy.open().open_inventories(repository_copy.cluster).read_newest()
            is_listed.append(newest.inventory.lists_point("shop", point.id))
        await remove_many(store, names)

    monkeypatch.setattr(EncryptedStore, "put", put_unless_full)
    monkeypatch.setattr(EncryptedStore, "remove_many", observe)
    run_async(repository_copy.open().remove_point, point)
    run_async(repository_copy.open().prune, "shop", PointRetention(last=9), before_s=repository_copy.now_s + 1)
    assert is_listed == [is_full]
    repository_copy.verify()


@pytest.mark.parametrize("seed", range(4))
def test_concurrent_inventory_writers_neither_lose_nor_restore_entries(repository_copy, monkeypatch, seed):
    """Each writer is held between its listing and its write, while a random number of the others finish."""
    doomed = [run_async(repository_copy.back_up, "old") for _ in range(3)]
    kept = [run_async(repository_copy.back_up, f"new-{number}", records=False) for number in range(3)]
    chance, put, held = random.Random(seed), EncryptedStore.put, []
    writers = [partial(repository_copy.open().remove_point, each) for each in doomed]
    writers += [partial(record_inventory, repository_copy.open(), repository_copy.state) for _ in kept]
    chance.shuffle(writers)

    async def put_late(store, name, data):
        held.append(name)
        for _ in range(chance.randint(1, 3)):
            if writers:
                await writers.pop()()
        return await put(store, name, data)

    monkeypatch.setattr(EncryptedStore, "put", put_late)
    while writers:
        run_async(writers.pop())
    assert set(held) <= {each.name for each in repository_copy.list_inventories()}
    assert len({name[:10] for name in held}) < len(held) == 6
    for _ in range(2):
        inventory = run_async(repository_copy.open().open_inventories(repository_copy.cluster).read_newest).inventory
        assert [inventory.lists_point(each.name, each.id) for each in (*doomed, *kept)] == [False] * 3 + [True] * 3
        assert run_async(repository_copy.list_losses) == []
        run_async(record_inventory, repository_copy.open(), repository_copy.state)


def test_a_backup_reads_one_inventory_and_a_prune_bounds_their_number(repository_copy, monkeypatch):
    repository, read, names = repository_copy.open(), InventoryStore.read, []
    for _ in range(KEPT + 5):
        run_async(record_inventory, repository, repository_copy.state, wal_of=())

    async def count(store, name):
        names.append(name)
        return await read(store, name)

    with monkeypatch.context() as patch:
        patch.setattr(InventoryStore, "read", count)
        run_async(repository_copy.back_up, "shop")
    assert len(names) == 1
    assert repository_copy.run("prune").exit_code == 0
    assert len(repository_copy.list_inventories()) == KEPT + 1
    repository_copy.verify()
