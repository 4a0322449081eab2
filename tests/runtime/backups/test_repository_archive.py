"""Tests the WAL archive in a backup repository: base backups, retention and replay."""

import msgspec
import pytest

from consensus.model.recovery_point import RecoveryPoint, VolumeEntry, make_point_id
from consensus.model.stack_backup_contents import StackContents, encode_contents
from consensus.model.volume import Volume
from runtime.backups.repository.repository import Repository
from runtime.backups.repository_archive import RepositoryArchive
from runtime.backups.restore.recovery_point_replay import plan_replay
from runtime.databases.wal_archive import ObjectDamaged
from runtime.databases.wal_catalog import BaseBackupEntry, BaseFacts, Chunk
from runtime.volumes.archives import encryption
from tests.support.damage import BAD_SECTOR, emulate_bad_sectors
from tests.support.migration_records import make_records
from tests.support.repositories import make_repository


@pytest.mark.slow
async def test_wal_is_kept_for_a_week_and_a_later_cluster_only_reads_it(tmp_path, monkeypatch):
    monkeypatch.setattr(encryption, "MEMORY_BYTES", 1 << 16)
    repository = await make_repository(tmp_path / "repository")
    archive = RepositoryArchive(repository, "shop", "shop/data", ["first"])
    history = await archive.name_history("ab", "1")
    (volume := tmp_path / "volume").mkdir()
    for number, day in enumerate([1, 30, 35, 36]):
        point = make_point_id(at_s := day * 86400, "seed")
        async with repository.begin_files("shop", point, None, volume="data") as files:
            await files.upload(volume)
            entry = VolumeEntry(name="data", consistency="snapshot", line="ab", data=await files.finish())
        manifest = RecoveryPoint(id=point, incarnation="first", name="shop", at_s=at_s, number=number, volumes=(entry,))
        await repository.write_point(manifest, b"{}")
        await archive.write(BaseBackupEntry(history, 1, number, number, at_s * 1000, number), b"{}")
        await archive.write(chunk := Chunk(history, 1, number, number + 1, at_s * 1000), b"x")
    # The WAL of a point whose manifest is absent only looks expired.
    (absent := sorted(tmp_path.glob("repository/*/*/points/*"))[1]).rename(tmp_path / "away")
    await archive.remove((await archive.read_catalog()).list_expired(history))
    (tmp_path / "away").rename(absent)
    await archive.remove((await archive.read_catalog()).list_expired(history))

    later = RepositoryArchive(Repository(repository.location, repository.key, "second"), "shop", "data")
    catalog = await later.read_catalog()
    assert sorted(each.start for each in catalog.list_entries(history)) == [1, 1, 2, 2, 3, 3]
    assert catalog.find_chain(history, at_s).backup == point
    assert not catalog.list_expired(await later.name_history("cd", "1"))
    assert await later.read(chunk) == b"x"
    (file,) = tmp_path.rglob(chunk.name)
    intact = file.read_bytes()
    emulate_bad_sectors(monkeypatch, tmp_path / "repository")
    for damaged in (intact[:-1], BAD_SECTOR):
        file.write_bytes(damaged)
        with pytest.raises(ObjectDamaged):
            await later.read(chunk)


@pytest.mark.slow
async def test_a_replay_reports_any_gap_and_salvages_the_wal_before_damage(tmp_path, monkeypatch):
    monkeypatch.setattr(encryption, "MEMORY_BYTES", 1 << 16)
    repository = await make_repository(tmp_path / "repository")
    archive = RepositoryArchive(repository, "shop", "data", ["first"])
    history, point_id = await archive.name_history("ab", "1"), make_point_id(100, "seed")
    (volume := tmp_path / "volume").mkdir()
    async with repository.begin_files("shop", point_id, None, volume="data") as files:
        await files.upload(volume)
        entry = VolumeEntry(name="data", consistency="snapshot", line="ab", data=await files.finish())
    point = RecoveryPoint(id=point_id, incarnation="first", name="shop", at_s=100, number=1, volumes=(entry,))
    point = await repository.write_point(point, b"{}")
    facts = BaseFacts(major=18, image="db", directory="", preloaded="", segment_bytes=1 << 20)
    await archive.write(base := BaseBackupEntry(history, 1, 0, 0, 100_000, point.number), msgspec.json.encode(facts))
    chunks = [Chunk(history, 1, n, n + 1, 101_000 + 1000 * n) for n in range(3)]
    for chunk in chunks:
        await archive.write(chunk, b"x")

    async def plan(**options):
        replay, warnings = await plan_replay(repository, point, entry, **options)
        return replay and replay.chain.until_ms, " ".join(warnings)

    assert await plan() == await plan(salvages=True) == (103_000, "")
    for each, until_ms in zip([base, *chunks], [None, None, 101_000, 102_000], strict=True):
        intact = (file := next(tmp_path.rglob(each.name))).read_bytes()
        file.write_bytes(intact[:-1])
        reached_ms, warnings = await plan(salvages=True)
        assert (reached_ms, each.name in warnings, "without a gap" in warnings) == (until_ms, True, True)
        file.unlink()
        reached_ms, warnings = await plan()
        assert (reached_ms, "without a gap" in warnings) == (until_ms, each is not chunks[-1])
        file.write_bytes(intact)


@pytest.mark.slow
async def test_a_base_backup_has_the_migration_records_of_its_recovery_point(tmp_path, monkeypatch):
    monkeypatch.setattr(encryption, "MEMORY_BYTES", 1 << 16)
    repository = await make_repository(tmp_path / "repository")
    archive = RepositoryArchive(repository, "shop", "shop/data", ["first"])
    (volume := tmp_path / "volume").mkdir()
    saved = Volume(name="data", created_at_s=1.0, migrations=make_records(1))
    intact = encode_contents(StackContents(namespace="shop", volumes={"data": saved}))
    for at_s, contents, expected in ((100, intact, saved.migrations), (200, b"{}", ())):
        point = make_point_id(at_s, "seed")
        async with repository.begin_files("shop", point, None, volume="data") as files:
            await files.upload(volume)
            entry = VolumeEntry(name="data", consistency="snapshot", line="ab", data=await files.finish())
        manifest = RecoveryPoint(id=point, incarnation="first", name="shop", at_s=at_s, volumes=(entry,))
        await repository.write_point(manifest, contents)
        assert await archive.read_base_migrations(point) == expected
