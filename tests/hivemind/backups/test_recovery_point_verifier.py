"""Tests restore test verification: the download budget, the rotation through all data, and WAL and image checks."""

import random

import msgspec
import pytest
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.backup_policy import PointReport, PointResult, PolicySettings, StackBackup
from consensus.model.cron_schedule import next_due_s
from consensus.model.recovery_point import BackupDataReference, RecoveryPoint, SavedImage, VolumeEntry
from consensus.model.stack_backup_contents import StackContents
from consensus.queries.backups import restore_test_budget
from consensus.store.state import State
from hivemind.backups import recovery_point_verifier
from hivemind.backups.recovery_point_verifier import RecoveryPointVerifier, select_objects_within_budget
from hivemind.recovery.repository_pruning import list_expired_wal
from runtime.backups.repository import image_blobs
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.object_names import make_base_backup_name, make_wal_owner_prefix
from runtime.backups.repository.repository import Repository
from runtime.backups.repository_archive import RepositoryArchive
from runtime.databases.wal_catalog import BaseBackupEntry, BaseFacts, Chunk, History
from runtime.engine.errors import EngineError
from runtime.volumes.archives import encryption
from tests.consensus.making import CLUSTER
from tests.support.repositories import back_up, make_repository

NOW_S, MONTH_S = 1_800_000_000.0, 31 * 86400.0


@pytest.mark.parametrize("schedule", ["0 5 * * 0", "@daily", "0 5 1 * *", "0 5 * * 1-5", "@every 36h"])
def test_verification_stays_within_the_monthly_budget_and_covers_small_stacks_fully(schedule, monkeypatch):
    monkeypatch.setattr(restore_test_budget, "get_schedule", lambda *_: "@daily")
    draw, settings = random.Random(schedule), PolicySettings(verify_schedule=schedule, verify_budget_bytes=50 << 30)
    for _ in range(3):
        sizes, rows = (
            [1 << 20, *(1 << draw.randrange(20, 42) for _ in range(draw.randrange(8)))],
            State(cluster=CLUSTER).stack_backups,
        )
        for number, size in enumerate(sizes):
            good = PointResult(number=1, point="", started_at_s=0, ended_at_s=0, report=PointReport(size_bytes=size))
            rows = rows.set(str(number), StackBackup(stack=str(number), last_good=good))
        at_s = start_s = NOW_S + draw.uniform(0, 12 * MONTH_S)
        spent = 0
        while (at_s := next_due_s(schedule, "UTC", at_s)) < start_s + MONTH_S - 3 * 86400:
            plan = restore_test_budget.plan_downloads(State(cluster=CLUSTER, stack_backups=rows), settings, at_s)
            assert plan.limit_bytes >= sizes[0]
            assert plan.monthly_bytes <= settings.verify_budget_bytes
            spent += sum(min(size, plan.limit_bytes) for size in sizes)
        assert spent <= settings.verify_budget_bytes


@pytest.mark.parametrize("seed", range(10))
def test_rotation_covers_every_object_while_others_are_added_and_removed(seed):
    draw = random.Random(seed)
    lasting = {f"old-{number}": draw.randint(1, 16) for number in range(100)}
    unread, cursor = set(lasting), ""
    for run in range(15):
        sizes = lasting | {f"new-{run}-{number}": 16 for number in range(10)}
        chosen = select_objects_within_budget(sizes, cursor, 100)
        assert chosen.size_bytes <= 100
        unread, cursor = unread - chosen.names, chosen.cursor
    assert not unread


@pytest.mark.parametrize("fault", ["none", "changed", "deleted"])
async def test_verification_reads_the_wal_after_the_recovery_point(tmp_path, monkeypatch, fault):
    monkeypatch.setattr(encryption, "MEMORY_BYTES", 8192)
    monkeypatch.setattr(recovery_point_verifier, "archives_wal", lambda *_: True)
    repository = await make_repository(tmp_path / "repository")
    (tmp_path / "pg").mkdir()
    first = await back_up(repository, "shop", {"pg": tmp_path / "pg"}, at_s=NOW_S)
    volume = replace(first.volumes[0], consistency="snapshot", app="db", line="a1")
    point = await repository.write_point(replace(first, id=f"{first.id[:-6]}000000", number=2, volumes=(volume,)), b"")
    archive, at_ms = RepositoryArchive(repository, "shop", "pg"), int(NOW_S * 1000)
    history = await archive.name_history("a1", "7")
    facts = BaseFacts(major=15, image="postgres", directory="", preloaded="", segment_bytes=1 << 24)
    await archive.write(BaseBackupEntry(history, 1, 0, 50, at_ms, 2), msgspec.json.encode(facts))
    chunks = [Chunk(history, 1, start, start + 100, at_ms + start) for start in (0, 100, 200)]
    for chunk in chunks:
        await archive.write(chunk, bytes(100))
    (path,) = (tmp_path / "repository").rglob(chunks[1].name)
    if fault == "changed":
        path.write_bytes(path.read_bytes()[:-1])
    elif fault == "deleted":
        path.unlink()

    await (reader := RecoveryPointVerifier(repository, point)).list_and_check_objects(State(cluster=CLUSTER))
    if fault == "none":
        assert {each.name for each in chunks} < reader.sizes.keys()
        await reader.verify_images_and_wal(reader.sizes)
    else:
        with pytest.raises(RepositoryDamaged, match="volume pg: the WAL archive is incomplete"):
            await reader.verify_images_and_wal(reader.sizes)


async def test_damaged_wal_of_a_lost_cluster_is_excluded_from_restorable_ranges(tmp_path, monkeypatch):
    async def back_up_database(repository, line):
        first = await back_up(repository, "shop", {"pg": tmp_path / "pg"}, at_s=NOW_S)
        volume = replace(first.volumes[0], consistency="snapshot", app="db", line=line)
        point = replace(first, id=f"{first.id[:-6]}0000{line}", number=2, volumes=(volume,))
        archive = RepositoryArchive(repository, "shop", "pg")
        history = await archive.name_history(line, "7")
        facts = BaseFacts(major=15, image="postgres", directory="", preloaded="", segment_bytes=1 << 24)
        await archive.write(BaseBackupEntry(history, 1, 0, 50, at_ms, 2), msgspec.json.encode(facts))
        for start in (0, 100, 200):
            await archive.write(Chunk(history, 1, start, start + 100, at_ms + start), bytes(100))
        return await repository.write_point(point, b"")

    async def verify():
        state = State(cluster=replace(CLUSTER, earlier_ids=("first",)))
        await (reader := RecoveryPointVerifier(restored, point)).list_and_check_objects(state)
        await reader.verify_images_and_wal(reader.sizes)

    monkeypatch.setattr(encryption, "MEMORY_BYTES", 8192)
    monkeypatch.setattr(recovery_point_verifier, "archives_wal", lambda *_: True)
    lost, at_ms = await make_repository(tmp_path / "repository"), int(NOW_S * 1000)
    (tmp_path / "pg").mkdir()
    await back_up_database(lost, "a1")
    point = await back_up_database(restored := Repository(lost.location, lost.key, "second"), "b2")
    await verify()
    folder = tmp_path / "repository/clusters/first"
    path, before = sorted(folder.glob("wal/*/*/*.wal.*"))[1], set(folder.rglob("*"))
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(RepositoryDamaged, match=path.name):
        await verify()
    catalog = await RepositoryArchive(restored, "shop", "pg").read_catalog()
    ends_ms = {each.line: catalog.list_chains(each)[0].until_ms - at_ms for each in catalog.histories}
    assert (ends_ms, set(folder.rglob("*"))) == ({"a1": 0, "b2": 200}, before)
    # The damage is reported once, because nothing can repair it.
    await verify()


async def test_a_damaged_image_is_detected_and_offline_removal_keeps_other_blobs(tmp_path, monkeypatch):
    async def store(data):
        async def pieces():
            yield data

        return (await folder.write(pieces()))[0]

    monkeypatch.setattr(encryption, "MEMORY_BYTES", 8192)
    monkeypatch.setattr(image_blobs, "PART_BYTES", 4)
    repository = await make_repository(tmp_path / "repository")
    folder = await image_blobs.BlobFolder.open(repository)
    old, new = await store(b"baseold!"), await store(b"basenew!")
    await folder.remove([old], [new])
    files = sorted((tmp_path / "repository").glob("*/*/layers/*"))
    assert [".size-" in each.name for each in files].count(False) == 3
    point = await back_up(repository, "shop", {}, images=(SavedImage(name="web:1", blobs=(new,)),))
    await (reader := RecoveryPointVerifier(repository, point)).list_and_check_objects(State(cluster=CLUSTER))
    await reader.verify_images_and_wal(reader.sizes)
    part = next(path for path in files if not path.suffix)
    part.write_bytes(part.read_bytes()[:-1])
    with pytest.raises(RepositoryDamaged, match="image web:1"):
        await reader.verify_images_and_wal(reader.sizes)


async def test_images_missing_from_a_recovery_point_are_checked_in_the_registry():
    async def is_in_registry(image, _namespace):
        if image == "down":
            raise EngineError("503")
        return image == "kept"

    def ask(*images):
        apps = {
            each: AppSpec(name=each, image=each, pull_policy="never" if each == "local" else "missing")
            for each in images
        }
        return recovery_point_verifier.check_registry_images(
            point, StackContents(namespace="shop", apps=apps), is_in_registry
        )

    stored = SavedImage(name="stored", blobs=(f"sha256:{'0' * 64}",), sizes=(1,))
    point = RecoveryPoint(id="", incarnation="first", name="shop", at_s=NOW_S, images=(stored,))
    assert await ask("stored", "kept") == []
    down, local = await ask("down", "local")
    assert ("cannot be asked: 503" in down, "never pulled" in local) == (True, True)
    with pytest.raises(RepositoryDamaged, match="image dropped is neither"):
        await ask("kept", "dropped")


def test_offline_prune_keeps_wal_of_base_backups_and_the_current_lineage():
    saved_ms, owner = int(NOW_S * 1000), make_wal_owner_prefix("first")
    present, replaced, newer = (History(owner, line, "7") for line in ("a1", "b2", "c3"))
    point = RecoveryPoint(id="point", incarnation="first", name="shop", at_s=NOW_S, number=2)
    volume = VolumeEntry(
        name="pg", consistency="snapshot", line="a1", data=BackupDataReference(name="x", stored_bytes=0)
    )
    expired = [BaseBackupEntry(present, 1, 0, 1, 1, 1), Chunk(present, 1, 0, 100, 1), Chunk(replaced, 1, 0, 100, 1)]
    kept = [
        BaseBackupEntry(present, 1, 100, 101, 2, 2),
        Chunk(present, 1, 100, 200, 2),
        Chunk(newer, 1, 0, 100, saved_ms + 1),
    ]
    names = [each.name for each in (*expired, *kept)]
    assert list_expired_wal(names, [make_base_backup_name(point, volume)], {"a1"}, NOW_S) == names[:3]
    assert list_expired_wal(names[1:2], [], {"a1"}, NOW_S) == []
