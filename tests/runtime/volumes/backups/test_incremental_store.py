"""Tests incremental volume backups: the stored data, restores, and when a new backup chain starts."""

import io
import os
import random
import shutil
import tempfile
import time
from functools import partial
from pathlib import Path

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus.log.feature_levels import LEVEL
from consensus.model.backup import BackupResult, BackupSpec, DirectoryTarget, Dump, Retention, S3Target
from runtime.stores.directory_store import DirectoryStore
from runtime.stores.s3_store import S3Store
from runtime.stores.store import StoreError
from runtime.volumes.archives import tar_writer
from runtime.volumes.archives.archive import (
    ArchiveError,
    PeekableReader,
    open_decompressor,
    read_archive,
    write_archive,
)
from runtime.volumes.backups import increment_format, incremental_store
from runtime.volumes.backups.increment_format import (
    BLOCK_BYTES,
    SPAN_BYTES,
    BackupIndexReader,
    IncrementalBackupWriter,
    rebuild_archive,
)
from runtime.volumes.backups.naming_and_retention import (
    list_unused_data_objects,
    make_backup_name,
    make_data_object_name,
    parse_backup_name,
)
from runtime.volumes.results import ArchiveRefused
from tests.runtime.volumes.backups.test_volume_backups import (  # noqa: F401
    HELD,
    Node,
    corrupt_and_restore,
    fast_key_derivation,
    make_backup_run,
    s3,
)


def unpack(packed):
    plain = open_decompressor(PeekableReader(io.BytesIO(packed)))
    return b"".join(iter(partial(plain.read, 1 << 20), b""))


class Chain:
    """Backups of a directory in memory."""

    def __init__(self, root):
        self.root, self.indexes, self.data = root, [], {}

    def add(self, *, is_settled=True):
        """Return the size of the uncompressed data."""
        index, pieces, name = io.BytesIO(), [], str(len(self.indexes))
        writer = partial(
            IncrementalBackupWriter,
            index=index,
            compression="zstd",
            previous=BackupIndexReader(io.BytesIO(self.indexes[-1])) if self.indexes else None,
            name=name,
            began_s=time.time() + (2 * increment_format.SETTLED_S if is_settled else 0),
            checkpoint=lambda: None,
        )
        write_archive(self.root, pieces.append, "zstd", writer)
        self.indexes.append(index.getvalue())
        self.data[name] = b"".join(pieces)
        return len(unpack(self.data[name]))

    def rebuild(self, number):
        index = BackupIndexReader(io.BytesIO(self.indexes[number]))
        return b"".join(rebuild_archive(index, [io.BytesIO(self.data[name]) for name in index.sources], "zstd"))


# In the order of the walk, "a/b" comes before "a b" and "a.b", and in that of whole paths after them.
_PATHS = st.sampled_from(["a", "a/b", "a/b/c", "a b", "a.b", "z", "\udcff", "ü"])
_OFFSETS = st.sampled_from([0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, 5 * BLOCK_BYTES, SPAN_BYTES - 7, 2 * SPAN_BYTES + 5])
_EDITS = st.tuples(st.sampled_from(["write", "write", "truncate", "remove", "link", "move"]), _PATHS, _PATHS, _OFFSETS)


def edit(root, noise, action, name, other, at):
    path = root / name
    if any(parent.is_file() for parent in path.parents):
        return
    if action == "remove":
        shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)
    elif path.is_dir():
        return
    elif action in ("write", "truncate"):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        with path.open("r+b") as file:
            file.seek(at)
            file.write(
                noise.randbytes(noise.choice([1, 9000, 3 * BLOCK_BYTES]))
            ) if action == "write" else file.truncate()
    elif (root / other).is_file() and not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        (os.link if action == "link" else os.rename)(root / other, path)


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(st.lists(st.lists(_EDITS, max_size=5), min_size=2, max_size=5))
def test_each_backup_equals_the_tar_of_its_time(nights):
    with tempfile.TemporaryDirectory() as name:
        root, noise, wanted = Path(name), random.Random(1), []
        chain = Chain(root)
        for edits in nights:
            for each in edits:
                edit(root, noise, *each)
            added = chain.add(is_settled=False)
            assert edits or not wanted or added == 0
            pieces = []
            write_archive(root, pieces.append, "zstd")
            wanted.append(unpack(b"".join(pieces)))
        assert [unpack(chain.rebuild(number)) for number in range(len(nights))] == wanted


def test_only_changed_files_are_read_and_only_changed_blocks_stored(tmp_path, monkeypatch):
    for name in ("same", "changed", "with its old time"):
        (tmp_path / name).write_bytes(HELD)
    read = []
    original = tar_writer.ZeroPaddingFileReader.read
    monkeypatch.setattr(
        tar_writer.ZeroPaddingFileReader, "read", lambda self, at, size: read.append(size) or original(self, at, size)
    )
    chain = Chain(tmp_path)
    assert chain.add(is_settled=False) == 3 * len(HELD)
    read.clear()
    assert (chain.add(), sum(read)) == (0, 3 * len(HELD)), "the times of a file that has just changed prove nothing"
    read.clear()
    assert (chain.add(), sum(read)) == (0, 0)

    before = (tmp_path / "with its old time").stat()
    while (tmp_path / "with its old time").stat().st_ctime_ns == before.st_ctime_ns:
        for name in ("changed", "with its old time"):
            with (tmp_path / name).open("r+b") as file:
                file.write(b"new")
    os.utime(tmp_path / "with its old time", ns=(before.st_atime_ns, before.st_mtime_ns))
    assert (chain.add(), sum(read)) == (2 * BLOCK_BYTES, 2 * len(HELD))


def test_all_damage_to_an_index_or_to_needed_data_is_detected(tmp_path):
    (tmp_path / "file").write_bytes(HELD[:70_000])
    chain = Chain(tmp_path)
    chain.add()
    (tmp_path / "more").write_bytes(HELD[-5000:])
    chain.add()
    good, refused = unpack(chain.rebuild(1)), 0
    for place, key in ((chain.indexes, 1), (chain.data, "0"), (chain.data, "1")):
        whole = place[key]
        for at in range(0, len(whole), len(whole) // 40):
            for place[key] in (whole[:at], whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]):
                try:
                    assert unpack(chain.rebuild(1)) == good
                except ArchiveError:
                    refused += 1
        place[key] = whole
    assert refused > 230
    with pytest.raises(ArchiveError, match="only the index of an incremental backup"):
        read_archive(tmp_path, io.BytesIO(chain.indexes[1]))


class NightlyBackups:
    """A node with an incremental schedule, whose volume has the file of `corrupt_and_restore`."""

    def __init__(self, folder):
        self.node, self.number = Node(folder, LEVEL), 0
        self.target = DirectoryTarget(path=str(folder))
        self.data = folder / "nightly/data"

    def schedule(self, **more):
        self.current = self.node.scheduled(self.target, **{"incremental": True, **more})
        self.node.state = replace(self.node.world.state, backup_schedules=self.node.state.backup_schedules)

    async def make(self):
        self.number += 1
        (await self.node.directory() / "empty").touch()
        return await self.node.backups.make(self.current, make_backup_run(self.number))

    def list_data(self):
        """Return the data objects, without their size markers."""
        return sorted(path for path in self.data.iterdir() if "-size-" not in path.name)

    async def list_bases(self, count):
        return [parse_backup_name((await self.make()).stored).base for _ in range(count)]


@pytest.fixture
async def nightly(tmp_path):
    nights = NightlyBackups(tmp_path)
    (await nights.node.directory() / "file").write_bytes(HELD)
    nights.schedule()
    return nights


@pytest.mark.slow
@pytest.mark.parametrize("more", [{}, {"passphrase_sealed": b"esroh", "compression": "gzip"}])
@pytest.mark.parametrize("is_s3", [False, True])
async def test_a_backup_restores_after_those_before_it_have_expired(nightly, s3, is_s3, more):  # noqa: F811
    if is_s3:
        bucket = f"increments-{len(more)}"
        nightly.target = S3Target(bucket=bucket, endpoint=s3, access_key_id="id", secret_key_sealed=b"terces")
        await trio.to_thread.run_sync(lambda: S3Store(nightly.target, "x", "y")._client().create_bucket(Bucket=bucket))
    nightly.schedule(keep=Retention(count=1), **more)
    made = [await nightly.make() for _ in range(3)]
    assert [(each.deleted, each.warning) for each in made] == [(0, ""), (1, ""), (1, "")]
    assert made[2].size_bytes < 2000 < len(HELD) < made[0].size_bytes
    verified = await nightly.node.backups.verify("nightly")
    assert (verified.name, verified.size_bytes) == (made[2].stored, made[2].size_bytes)
    await corrupt_and_restore(nightly.node, made[2].stored)
    if more and not is_s3:
        assert all(path.read_bytes().startswith(b"hivemind-sealed") for path in nightly.list_data())


async def test_the_data_of_a_chain_is_deleted_with_its_last_backup(nightly, monkeypatch):
    monkeypatch.setattr(incremental_store, "MAX_CHAIN_LENGTH", 3)
    nightly.schedule(keep=Retention(count=2))
    assert await nightly.list_bases(4) == [1, 1, 1, 4]
    assert len(nightly.list_data()) == 4
    assert await nightly.list_bases(1) == [4]
    assert len(nightly.list_data()) == 2
    nightly.schedule(keep=Retention(count=2), incremental=False)
    assert await nightly.list_bases(2) == [0, 0]
    assert list(nightly.data.iterdir()) == []


async def test_a_chain_ends_when_its_changes_outweigh_its_full_backup(nightly):
    assert await nightly.list_bases(1) == [1]
    (await nightly.node.directory() / "more").write_bytes(HELD[::-1] + HELD[:9999])
    assert await nightly.list_bases(3) == [1, 3, 3]


@pytest.mark.slow
async def test_no_increment_builds_on_an_unrestorable_backup(nightly):
    await nightly.list_bases(2)
    first = min(nightly.data.iterdir())
    first.write_bytes(first.read_bytes().replace(HELD[:50], bytes(50)))
    with pytest.raises(ArchiveRefused, match=f"is damaged: its data {first.name} has a wrong block"):
        await nightly.node.backups.verify("nightly")
    at_s = make_backup_run(2).started_at_s + 0.5
    failed = BackupResult(number=1, node_id="n1", started_at_s=at_s, ended_at_s=at_s, error="damaged")
    nightly.current = replace(nightly.current, last_verification=failed)
    assert await nightly.list_bases(2) == [3, 3]

    nightly.list_data()[2].unlink()
    with pytest.raises(ArchiveRefused, match=r"its data data/\S+ is missing"):
        await nightly.node.backups.verify("nightly")
    made = await nightly.make()
    assert (parse_backup_name(made.stored).base, "is missing" in made.warning) == (5, True)

    (nightly.data.parent / made.stored).write_bytes(b"damaged")
    assert await nightly.list_bases(1) == [6]
    for passphrase, bases in ((b"one", [7, 7]), (b"another", [9, 9]), (None, [11, 11])):
        nightly.schedule(passphrase_sealed=passphrase)
        assert await nightly.list_bases(2) == bases
        await nightly.node.backups.verify("nightly")


@pytest.mark.parametrize("size_change", [-1, 1, -len(HELD)])
@pytest.mark.parametrize("place", range(3))
async def test_no_increment_builds_on_data_whose_size_has_changed(nightly, place, size_change):
    for number in range(3):
        (await nightly.node.directory() / f"night-{number}").write_bytes(random.Random(number).randbytes(100))
        assert await nightly.list_bases(1) == [1]
    damaged = nightly.list_data()[place]
    os.truncate(damaged, max(0, damaged.stat().st_size + size_change))
    made = await nightly.make()
    assert parse_backup_name(made.stored).base == 4
    assert f"{damaged.name} has {damaged.stat().st_size} bytes instead of" in made.warning
    await nightly.node.backups.verify("nightly")


async def test_a_chain_without_size_markers_is_continued(nightly):
    await nightly.list_bases(2)
    markers = set(nightly.data.iterdir()).difference(nightly.list_data())
    assert len(markers) == 2
    for marker in markers:
        marker.unlink()
    assert await nightly.list_bases(1) == [1]


async def test_a_repeated_or_failed_run_damages_no_backup(nightly, monkeypatch):
    nightly.schedule(keep=Retention(count=1))
    await nightly.make()
    (await nightly.node.directory() / "more").write_bytes(b"of the first attempt")
    second = await nightly.make()
    (await nightly.node.directory() / "more").unlink()
    write = DirectoryStore.write

    async def fail_for_indexes(self, name, pieces):
        if ".index." in name:
            raise StoreError("the daemon is killed")
        return await write(self, name, pieces)

    with monkeypatch.context() as patch:
        patch.setattr(DirectoryStore, "write", fail_for_indexes)
        with pytest.raises(StoreError):
            await nightly.node.backups.make(nightly.current, make_backup_run(2))
    assert (await nightly.node.backups.verify("nightly")).name == second.stored
    assert (await nightly.node.backups.make(nightly.current, make_backup_run(2))).stored == second.stored

    async def lose_the_base(self, name, pieces):
        min(nightly.data.iterdir()).rename(nightly.data.parent / "aside")
        return await write(self, name, pieces)

    with monkeypatch.context() as patch:
        patch.setattr(DirectoryStore, "write", lose_the_base)
        with pytest.raises(StoreError, match="was deleted meanwhile"):
            await nightly.make()
    assert [each.name for each in await nightly.node.backups.stored("nightly")] == [second.stored]


def test_cleanup_lists_only_the_schedules_own_unreferenced_data_objects():
    def name(number, base, volume="v", owner="aaaaaa"):
        text = make_backup_name(
            volume, began_s=0, number=number, compression="zstd", sealed=False, owner=owner, base=base
        )
        return parse_backup_name(text)

    unused = [name(1, 1), name(5, 3)]
    others = [name(3, 3), name(4, 3), name(6, 6), name(7, 7), name(1, 1, owner="bbbbbb"), name(1, 1, "v.index.data.w")]
    data = [make_data_object_name(each.text, "0a") for each in (*unused, *others)]
    assert list_unused_data_objects([*data, "notes.txt"], [name(4, 3)], name(6, 6)) == data[:2]


def test_dumps_cannot_be_incremental():
    target, dump = DirectoryTarget(path="/b"), Dump(preset="redis")
    spec = BackupSpec(name="n", volume="v", schedule="@daily", target=target, dump=dump, incremental=True)
    assert [field for field, _ in spec.problems()] == ["incremental"]
