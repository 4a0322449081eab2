"""Takes read-only snapshots of several subvolumes that show one instant, while programs write to them.

btrfs creates a snapshot when it commits a transaction, and the snapshot has what a power cut would leave then. So
snapshots of one transaction are of one instant, and a subvolume that has not changed since its snapshot fits any
later one. The functions block, and raise OSError.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from msgspec import Struct

from runtime.volumes.pool import btrfs

_START_SYNC = 24


class Source(Struct, frozen=True):
    """A subvolume, and the directory for its snapshots. No two sources may share a directory: the kernel locks it."""

    subvolume: Path
    folder: Path


class Snapshot(Struct, frozen=True):
    """A read-only snapshot. Its name is unique, and the same on all nodes that receive it."""

    path: Path
    info: btrfs.SubvolumeInfo


class NestedSubvolume(OSError):
    """A subvolume has another one inside, which snapshots leave out."""


def is_unchanged(source: Source, snapshot: Snapshot) -> bool:
    """Whether the source, as of the last transaction, is what `snapshot` shows.

    The replay of the log after a crash changes files without a trace, so `snapshot` must be of this boot.
    """
    info = btrfs.read_info(source.subvolume)
    return (info.uuid, info.ctransid) == (snapshot.info.parent_uuid, snapshot.info.ctransid)


def try_instant(
    sources: Mapping[str, Source], unchanged: Mapping[str, Snapshot], names: Mapping[str, str]
) -> dict[str, Snapshot] | None:
    """Return a snapshot of each source, all of one instant; None if writes came in between, so try again.

    Args:
        unchanged: earlier snapshots that are used if their sources still match them. The caller must have synced the
            file system, or writes that are only in memory would be missed.
        names: by key, those for the new snapshots.

    Raises:
        NestedSubvolume: a snapshot would lack files.
    """
    wanted = {key: source for key, source in sources.items() if key not in unchanged}
    paths = {key: source.folder / names[key] for key, source in wanted.items()}
    is_kept = False
    try:
        for source in wanted.values():
            _refuse_nested(source.subvolume)
        _snapshot_together([(wanted[key].subvolume, path) for key, path in paths.items()])
        taken = {key: Snapshot(path, btrfs.read_info(path)) for key, path in paths.items()}
        for source in wanted.values():
            # Again, since one may have been created meanwhile.
            _refuse_nested(source.subvolume)
        snapshots = {**unchanged, **taken}
        last = max(snapshot.info.otransid for snapshot in snapshots.values())
        is_kept = all(
            (key in taken and snapshot.info.otransid == last) or is_unchanged(sources[key], snapshot)
            for key, snapshot in snapshots.items()
        )
        return snapshots if is_kept else None
    finally:
        if not is_kept:
            for path in paths.values():
                if path.exists():
                    btrfs.delete_subvolume(path)


def _snapshot_together(pairs: list[tuple[Path, Path]]) -> None:
    """`pairs`: each subvolume with the path of its snapshot."""
    if len(pairs) < 2:
        for subvolume, path in pairs:
            btrfs.snapshot(subvolume, path, read_only=True)
        return
    go = threading.Event()

    def take(subvolume: Path, path: Path) -> None:
        go.wait()
        btrfs.snapshot(subvolume, path, read_only=True)

    with ThreadPoolExecutor(len(pairs), thread_name_prefix="snapshot") as threads:
        try:
            futures = [threads.submit(take, *pair) for pair in pairs]
            # Each snapshot begins a commit at once, so they rarely share one by luck. But while an earlier commit
            # is being written, all of them gather in the next. The new time makes sure that there is one to write.
            os.utime(pairs[0][1].parent)
            btrfs.call(pairs[0][1].parent, btrfs.READ, _START_SYNC, bytes(8))
        finally:
            go.set()
    for future in futures:
        future.result()


def _refuse_nested(subvolume: Path) -> None:
    if not btrfs.is_subvolume(subvolume):
        raise OSError(f"the data is missing: {subvolume} is not a btrfs subvolume")
    if not btrfs.has_nested(subvolume):
        return
    inner = next(btrfs.find_subvolumes(subvolume), subvolume)
    raise NestedSubvolume(
        f"{inner} is a btrfs subvolume, which is not replicated: replace it with a plain directory, or delete it"
    )
