"""Tests the on-disk blob store of a node."""

import os
import threading
from contextlib import nullcontext
from pathlib import Path

import pytest
import trio

from consensus.model.setting import Setting
from runtime.images.garbage_collector import compute_bytes_to_free
from runtime.node.disks import DiskSpace
from runtime.node.image_space import read_min_free
from runtime.registry.blob_store import BlobStore, DiskTooFull
from runtime.registry.digests import BlobError, WrongDigest, compute_digest


def _list_files(folder: Path) -> list[str]:
    return [path.name for path in folder.rglob("*") if path.is_file()]


def test_a_blob_is_committed_only_with_the_right_digest(tmp_path: Path) -> None:
    blobs, data = BlobStore(tmp_path, lambda: 0.0), b"layer" * 1000
    upload = blobs.begin()
    for start in range(0, len(data), 700):
        upload.write(data[start : start + 700])
    assert blobs.size(compute_digest(data)) is None
    upload.commit(compute_digest(data))
    assert blobs.read(compute_digest(data)) == data
    wrong = blobs.begin()
    wrong.write(b"other")
    with pytest.raises(WrongDigest, match="expected data with the digest"):
        wrong.commit(compute_digest(data))
    assert blobs.read(compute_digest(data)) == data
    assert _list_files(tmp_path) == [compute_digest(data).removeprefix("sha256:")]


@pytest.mark.parametrize("name", ["", "sha256:", "sha256:../../../etc/passwd", "md5:" + "0" * 32, "sha256:" + "A" * 64])
def test_only_valid_digests_are_used_as_file_names(tmp_path: Path, name: str) -> None:
    with pytest.raises(BlobError, match="expected a digest"):
        BlobStore(tmp_path, lambda: 0.0).size(name)


def test_a_disk_without_space_is_refused_before_anything_is_written(tmp_path: Path) -> None:
    share = 0.0
    blobs = BlobStore(tmp_path, lambda: share)
    blobs.store_small_blob(b"before")
    share = 0.9999
    with pytest.raises(DiskTooFull, match=r"images\.min_free"):
        blobs.begin()
    assert _list_files(tmp_path) == [compute_digest(b"before").removeprefix("sha256:")]


@pytest.mark.parametrize(
    ("total_gib", "free_gib", "setting", "is_refused"),
    [
        (252, 37, None, False),
        (4000, 12, None, False),
        (4000, 10, None, True),
        (20, 4, None, False),
        (20, 3, None, True),
        (252, 37, 0.15, True),
        (252, 4, 0.01, False),
    ],
)
def test_only_the_default_minimum_is_capped_on_large_disks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, total_gib: int, free_gib: int, setting: float, is_refused: bool
) -> None:
    disk = DiskSpace(total_gib << 30, free_gib << 30)
    monkeypatch.setattr("runtime.registry.blob_store.measure_disk", lambda _: disk)
    key = "images.min_free"
    settings = {} if setting is None else {key: Setting(key=key, value=setting, set_at_s=0.0)}
    with pytest.raises(DiskTooFull) if is_refused else nullcontext():
        BlobStore(tmp_path, lambda: read_min_free(settings)).require_free_space(1 << 20)
    # The cleanup starts where the refusals do.
    after = DiskSpace(disk.total, disk.free - (1 << 20))
    assert (0 < compute_bytes_to_free(after, read_min_free(settings)) < 21 << 30) == is_refused


def test_old_uploads_and_unneeded_blobs_are_removed(tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path, lambda: 0.0)
    digest, kept = blobs.store_small_blob(b"old"), blobs.store_small_blob(b"kept")
    for each in (digest, kept):
        os.utime(blobs.path(each), (1.0, 1.0))
    assert blobs.keep(kept) == 4
    assert [each for each, kept_at_s in blobs.list_blobs() if kept_at_s < 2.0] == [digest]
    blobs.remove([digest])
    assert [each for each, _ in blobs.list_blobs()] == [kept]
    abandoned = blobs.begin()
    abandoned.write(b"half")
    blobs.remove_uploads(before_s=0.0)
    assert len(_list_files(tmp_path)) == 2
    blobs.remove_uploads(before_s=float(2**40))
    assert _list_files(tmp_path) == [kept.removeprefix("sha256:")]
    trio.run(abandoned.discard)


async def test_an_upload_is_discarded_outside_the_event_loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also in a cancelled task. To free a large file takes up to a second."""
    unlink, threads = Path.unlink, list[threading.Thread]()

    def noted(path: Path, *, missing_ok: bool = False) -> None:
        threads.append(threading.current_thread())
        unlink(path, missing_ok=missing_ok)

    monkeypatch.setattr(Path, "unlink", noted)
    upload = BlobStore(tmp_path, lambda: 0.0).begin()
    upload.write(b"half")
    with trio.CancelScope() as scope:
        scope.cancel()
        await upload.discard()
    assert _list_files(tmp_path) == []
    assert len(threads) == 1
    assert threads[0] is not threading.current_thread()
