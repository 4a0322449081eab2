"""The store of blobs on a node's disk."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import pytest
import trio

from runtime.registry.blob_store import BlobStore, DiskTooFull
from runtime.registry.digests import BlobError, WrongDigest, compute_digest


def _files(folder: Path) -> list[str]:
    return [path.name for path in folder.rglob("*") if path.is_file()]


def test_a_blob_gets_its_name_only_with_the_right_digest(tmp_path: Path) -> None:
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
    assert _files(tmp_path) == [compute_digest(data).removeprefix("sha256:")]


@pytest.mark.parametrize("name", ["", "sha256:", "sha256:../../../etc/passwd", "md5:" + "0" * 32, "sha256:" + "A" * 64])
def test_only_digests_name_files(tmp_path: Path, name: str) -> None:
    with pytest.raises(BlobError, match="expected a digest"):
        BlobStore(tmp_path, lambda: 0.0).size(name)


def test_a_disk_without_room_is_refused_before_anything_is_written(tmp_path: Path) -> None:
    share = 0.0
    blobs = BlobStore(tmp_path, lambda: share)
    blobs.store_small_blob(b"before")
    share = 0.9999
    with pytest.raises(DiskTooFull, match=r"images\.min_free"):
        blobs.begin()
    assert _files(tmp_path) == [compute_digest(b"before").removeprefix("sha256:")]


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
    assert len(_files(tmp_path)) == 2
    blobs.remove_uploads(before_s=float(2**40))
    assert _files(tmp_path) == [kept.removeprefix("sha256:")]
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
    assert _files(tmp_path) == []
    assert len(threads) == 1
    assert threads[0] is not threading.current_thread()
