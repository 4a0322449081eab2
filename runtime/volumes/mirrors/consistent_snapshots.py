"""Takes read-only snapshots of several subvolumes that are consistent with each other, despite ongoing writes.

btrfs creates a snapshot when it commits a transaction, and the snapshot holds what a power failure would leave at that
moment. Snapshots from the same transaction therefore show the same instant, and the snapshot of a subvolume that has
not changed since is consistent with any later one.

The functions block, and raise OSError.
"""

import os
import threading
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from msgspec import Struct

from runtime.volumes.pool import btrfs

_START_SYNC = 24


class SnapshotSource(Struct, frozen=True):
    """A subvolume and the directory for its snapshots. Sources must not share a directory: the kernel locks it."""

    subvolume: Path
    folder: Path


class Snapshot(Struct, frozen=True):
    """A read-only snapshot. Its name is unique, and the same on all nodes that receive it."""

    path: Path
    info: btrfs.SubvolumeInfo


class NestedSubvolume(OSError):
    """A subvolume contains another subvolume, which snapshots would omit."""


def is_unchanged_since_snapshot(source: SnapshotSource, snapshot: Snapshot) -> bool:
    """Return whether the source, as of the last transaction, still matches `snapshot`.

    `snapshot` must be from the current boot, because log replay after a crash changes files without a trace.
    """
    info = btrfs.read_info(source.subvolume)
    return (info.uuid, info.ctransid) == (snapshot.info.parent_uuid, snapshot.info.ctransid)


def try_consistent_snapshots(
    sources: Mapping[str, SnapshotSource], unchanged: Mapping[str, Snapshot], names: Mapping[str, str]
) -> dict[str, Snapshot] | None:
    """Return one snapshot per source, all of the same instant, or None if writes intervened and a retry is needed.

    Args:
        unchanged: earlier snapshots to reuse if their sources still match them. The caller must have synced the file
            system, or writes that are only in memory would be missed.
        names: the names for the new snapshots, by key.

    Raises:
        NestedSubvolume: a snapshot would lack files.
    """
    wanted = {key: source for key, source in sources.items() if key not in unchanged}
    paths = {key: source.folder / names[key] for key, source in wanted.items()}
    is_kept = False
    try:
        for source in wanted.values():
            _require_no_nested_subvolume(source.subvolume)
        _snapshot_together([(wanted[key].subvolume, path) for key, path in paths.items()])
        taken = {key: Snapshot(path, btrfs.read_info(path)) for key, path in paths.items()}
        for source in wanted.values():
            # Check again, since a nested subvolume may have been created in the meantime.
            _require_no_nested_subvolume(source.subvolume)
        snapshots = {**unchanged, **taken}
        last = max(snapshot.info.otransid for snapshot in snapshots.values())
        is_kept = all(
            (key in taken and snapshot.info.otransid == last) or is_unchanged_since_snapshot(sources[key], snapshot)
            for key, snapshot in snapshots.items()
        )
        return snapshots if is_kept else None
    finally:
        if not is_kept:
            for path in paths.values():
                if path.exists():
                    btrfs.delete_subvolume(path)


def _snapshot_together(pairs: list[tuple[Path, Path]]) -> None:
    """Snapshot several subvolumes, aiming for one transaction. `pairs` holds each subvolume and its snapshot path."""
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
            # Each snapshot starts a commit immediately, so they rarely share one by chance. But while an earlier commit
            # is being written, they all join the next one. Touching the directory ensures that there is an earlier
            # commit to write.
            os.utime(pairs[0][1].parent)
            btrfs.call(pairs[0][1].parent, btrfs.READ, _START_SYNC, bytes(8))
        finally:
            go.set()
    for future in futures:
        future.result()


def _require_no_nested_subvolume(subvolume: Path) -> None:
    if not btrfs.is_subvolume(subvolume):
        raise OSError(f"the data is missing: {subvolume} is not a btrfs subvolume")
    if not btrfs.has_nested_subvolumes(subvolume):
        return
    inner = next(btrfs.find_subvolumes(subvolume), subvolume)
    raise NestedSubvolume(
        f"{inner} is a btrfs subvolume, which is not replicated: replace it with a plain directory, or delete it"
    )
