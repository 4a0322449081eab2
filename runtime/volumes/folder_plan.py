"""Decides which edits of a client's folder go to the volume that began as its copy. Pure.

Three states of each path are compared, as in a merge: the folder's, the volume's, and the base, which is the folder's
at the last sync. What a container has changed is replaced only by an order. While one conflict is open, nothing is
copied: the files may belong together. Files that are known to do so are decided by `folder_store_plan`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from posixpath import dirname
from typing import Annotated, Literal

from msgspec import Meta, Struct

from consensus.model.mounts import Id
from runtime.volumes.folder_stores import Store

INDEX = "index.json"
"""The member of a sync's archive that has the FolderIndex. The others are contents of files, named by their digests."""
ROOT = "."
"""In `FolderIndex.overwrite`: the user has named the folder itself, and not a directory above it."""
_LISTED_STORES = 100
_LISTED_BYTES = 1024 * 1024
"""The size of each list in a report, which must fit into a frame of the peer channel."""


class Entry(Struct, frozen=True, array_like=True):
    """A file, directory or symbolic link. `content` is a file's SHA-256 in hexadecimal, or a link's target."""

    kind: Literal["file", "directory", "link", "other"]
    content: str = ""
    mode: Annotated[int, Meta(ge=0, le=0o777)] = 0o644
    uid: Id = 0
    gid: Id = 0
    modified_at_s: float = 0.0


class FolderIndex(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A client's folder. All paths are relative to it, and "" stands for the whole folder.

    Attributes:
        parts: the paths that `entries` describe, with all below them. Others stay as they are.
        read_only: whether all containers mount the volume read-only.
        overwrite, keep: orders for conflicts at or below these paths: the folder's file counts, or the volume's.
            A database in use is overwritten only if it is named itself.
    """

    entries: dict[str, Entry]
    parts: list[str] = []
    read_only: bool = False
    overwrite: list[str] = []
    keep: list[str] = []

    def check(self) -> None:
        """Raise ValueError if a path leads out of the folder or lacks its directory, or an entry cannot be made."""
        for path, entry in self.entries.items():
            if "\0" in path or not {"", ".", ".."}.isdisjoint(path.split("/")):
                raise ValueError(f"expected a relative path without '..', got {path!r}")
            if "/" in path and self.entries.get(dirname(path), Entry("other")).kind != "directory":
                raise ValueError(f"expected the directory of {path!r}, too")
            if entry.kind == "other" or (entry.kind != "directory" and not entry.content) or "\0" in entry.content:
                raise ValueError(f"{path!r}: expected a directory, a file with its digest or a link with its target")


class FolderDatabase(Struct, frozen=True, kw_only=True):
    """A database in a volume that containers have written to, and that differs in the folder.

    Attributes:
        path: its main file or its directory; "" is the whole folder.
        kind: its format, such as SQLite.
        files: the first ten of the files that the folder has added, changed or lost.
    """

    path: str
    kind: str
    files: list[str]


class SyncReport(Struct, frozen=True, kw_only=True):
    """What a sync does with the files of a volume, by their relative paths. With conflicts it does nothing.

    Attributes:
        copied, removed: the edits of the folder.
        conflicts: the files that differ, and that containers may have changed.
        left: the files that the folder no longer has, and that stay in the volume.
        complete: whether the lists have all paths. Each is cut at 1 MiB.
        up_to_date: whether a sync would change, record and skip nothing.
        kept: what has become of the files that were replaced or skipped; "" if there were none.
        skipped_databases: the databases that stay as they are. They are no conflicts. At most 100 are listed.
        replaced_databases: those that `overwrite` names. Their writers are stopped first.
    """

    copied: list[str]
    removed: list[str]
    conflicts: list[str]
    left: list[str]
    complete: bool
    up_to_date: bool
    kept: str = ""
    skipped_databases: list[FolderDatabase] = []
    replaced_databases: list[FolderDatabase] = []


class StorePlan(Struct, kw_only=True):
    """The decisions about the stores that the folder has edited.

    Attributes:
        paths: all paths of these stores. The other rules leave them alone.
        base: their part of the next base.
        owners: the user and group of added files, which the store's program must be able to write.
        changed: the stores that the sync changes or adds.
        idle: those of them that the volume has, and that containers have not written to.
    """

    paths: set[str] = set()
    copied: set[str] = set()
    removed: set[str] = set()
    base: dict[str, Entry] = {}
    owners: dict[str, tuple[int, int]] = {}
    changed: list[Store] = []
    idle: list[Store] = []
    skipped: list[FolderDatabase] = []
    replaced: list[FolderDatabase] = []


class SyncPlan(Struct, frozen=True, kw_only=True):
    """The lists are sorted, and mean the same as in SyncReport.

    Attributes:
        modes: the paths whose permissions were edited.
        base: the base of the next sync.
    """

    copied: list[str]
    removed: list[str]
    conflicts: list[str]
    left: list[str]
    modes: list[str]
    base: dict[str, Entry]
    stores: StorePlan

    @property
    def changes_files(self) -> bool:
        return not self.conflicts and bool(self.copied or self.removed or self.modes)

    def report(self, recorded: Mapping[str, Entry] | None) -> SyncReport:
        """`recorded` is the base that the volume has."""
        lists = (sorted({*self.copied, *self.modes}), self.removed, self.conflicts, self.left)
        copied, removed, conflicts, left = cut = tuple(map(_cut, lists))
        return SyncReport(
            copied=copied,
            removed=removed,
            conflicts=conflicts,
            left=left,
            complete=cut == lists,
            up_to_date=not (self.changes_files or self.conflicts or self.stores.skipped) and self.base == recorded,
            skipped_databases=self.stores.skipped[:_LISTED_STORES],
            replaced_databases=self.stores.replaced[:_LISTED_STORES],
        )


def plan_sync(
    index: FolderIndex,
    base: Mapping[str, Entry] | None,
    look: Callable[[str], Entry | None],
    *,
    created_at_s: float,
    stores: StorePlan,
) -> SyncPlan:
    """Plan a sync.

    Args:
        base: None if it is not known, as after a restore or a copy by an earlier version.
        look: returns what the volume has at a path. It is called only for the paths that may have been edited.
        created_at_s: when the volume was created. The files of its first copy are older.
    """
    entries = {path: entry for path, entry in index.entries.items() if path not in stores.paths}
    known = {path: entry for path, entry in (base or {}).items() if path not in stores.paths}
    copied, modes = set(stores.copied), []
    conflicts: set[str] = set()
    for path, entry in entries.items():
        before = known.get(path)
        if before is not None and before.kind == entry.kind != "link" and before.mode != entry.mode:
            found = look(path)
            modes += [path] if found is not None and found.kind == entry.kind else []
        if is_same(entry, before) or is_same(entry, found := look(path)):
            continue
        if found is not None and found.kind == "directory":
            is_untouched = False  # Containers may have put files there.
        elif base is not None:
            is_untouched = is_same(found, before)
        else:
            is_untouched = index.read_only and (found is None or found.modified_at_s < created_at_s)
        (copied if is_untouched or is_within(path, index.overwrite) else conflicts).add(path)
    for path in {parent for each in copied for parent in list_parents(each)} - copied:
        found = look(path)
        if found is None or found.kind != "directory":
            (copied if found is None or is_within(path, index.overwrite) else conflicts).add(path)
            conflicts.difference_update(copied.intersection([path]))
    kept = {path for path in conflicts if is_within(path, index.keep)}
    removed, left = _plan_removals(index, known, look)
    others = {path: entry for path, entry in known.items() if not is_within(path, index.parts or [""])}
    return SyncPlan(
        copied=sorted(path for path in copied if kept.isdisjoint(list_parents(path))),
        removed=sorted({*removed, *stores.removed}),
        conflicts=sorted(conflicts - kept),
        left=left,
        modes=sorted(path for path in modes if path not in kept),
        base={**others, **{path: known[path] for path in left}, **entries, **stores.base},
        stores=stores,
    )


def _plan_removals(
    index: FolderIndex, base: Mapping[str, Entry], look: Callable[[str], Entry | None]
) -> tuple[list[str], list[str]]:
    """Return the paths that the folder has lost: those to remove, and the files that stay until an order.

    A fresh clone of a project lacks the data that git ignores, and the volume may have its only copy. So files go by
    themselves only from a read-only folder that has kept half of its size.
    """
    follows = index.read_only and 2 * len(index.entries) >= len(base)
    removed, left = [], []
    for path in sorted(base.keys() - index.entries.keys()):
        if not is_within(path, index.parts or [""]) or (found := look(path)) is None:
            continue
        if is_within(path, index.overwrite) or (follows and is_same(found, base[path])):
            removed.append(path)
        elif found.kind != "directory" and not is_within(path, index.keep):
            left.append(path)
    return removed, left


def is_within(path: str, tops: Iterable[str]) -> bool:
    """Return whether the relative `path` is one of `tops`, or below one. All paths are below ""."""
    return any(not top or path == top or path.startswith(f"{top}/") for top in tops)


def list_parents(path: str) -> list[str]:
    parts = path.split("/")
    return ["/".join(parts[:count]) for count in range(1, len(parts))]


def is_same(one: Entry | None, other: Entry | None) -> bool:
    """Compare only the contents: entrypoints change owners and permissions at each start."""
    if one is None or other is None:
        return one is other
    return (one.kind, one.content) == (other.kind, other.content)


def _cut(paths: list[str]) -> list[str]:
    room = _LISTED_BYTES
    for count, path in enumerate(paths):
        if (room := room - len(path.encode()) - 4) < 0:
            return paths[:count]
    return paths
