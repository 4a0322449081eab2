"""Decides which edits of a client's folder go to the volume that began as its copy. Pure.

Three states of each path are compared, as in a merge: the folder's, the volume's, and the base, which is the folder's
at the last sync. What a container has changed is replaced only by an order. While one conflict is open, nothing is
copied: the files may belong together, as those of a database do.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from posixpath import dirname
from typing import Annotated, Literal

from msgspec import Meta, Struct

from consensus.model.mounts import Id

INDEX = "index.json"
"""The member of a sync's archive that has the FolderIndex. The others are contents of files, named by their digests."""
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


class SyncReport(Struct, frozen=True, kw_only=True):
    """What a sync does with the files of a volume, by their relative paths. With conflicts it does nothing.

    Attributes:
        copied, removed: the edits of the folder.
        conflicts: the files that differ, and that containers may have changed.
        left: the files that the folder no longer has, and that stay in the volume.
        complete: whether the lists have all paths. Each is cut at 1 MiB.
        up_to_date: whether a sync would neither change nor record anything.
        kept: what has become of the files that were replaced; "" if none were.
    """

    copied: list[str]
    removed: list[str]
    conflicts: list[str]
    left: list[str]
    complete: bool
    up_to_date: bool
    kept: str = ""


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

    def report(self, *, up_to_date: bool) -> SyncReport:
        lists = (sorted({*self.copied, *self.modes}), self.removed, self.conflicts, self.left)
        copied, removed, conflicts, left = cut = tuple(map(_cut, lists))
        return SyncReport(
            copied=copied, removed=removed, conflicts=conflicts, left=left, complete=cut == lists, up_to_date=up_to_date
        )


def plan_sync(
    index: FolderIndex,
    base: Mapping[str, Entry] | None,
    look: Callable[[str], Entry | None],
    *,
    created_at_s: float,
) -> SyncPlan:
    """Plan a sync.

    Args:
        base: None if it is not known, as after a restore or a copy by an earlier version.
        look: returns what the volume has at a path. It is called only for the paths that may have been edited.
        created_at_s: when the volume was created. The files of its first copy are older.
    """
    entries, known = index.entries, base or {}
    copied: set[str] = set()
    conflicts: set[str] = set()
    modes = []
    for path, entry in entries.items():
        before = known.get(path)
        if before is not None and before.kind == entry.kind != "link" and before.mode != entry.mode:
            found = look(path)
            modes += [path] if found is not None and found.kind == entry.kind else []
        if _is_same(entry, before) or _is_same(entry, found := look(path)):
            continue
        if found is not None and found.kind == "directory":
            is_untouched = False  # Containers may have put files there.
        elif base is not None:
            is_untouched = _is_same(found, before)
        else:
            is_untouched = index.read_only and (found is None or found.modified_at_s < created_at_s)
        (copied if is_untouched or is_within(path, index.overwrite) else conflicts).add(path)
    for path in {parent for each in copied for parent in _list_parents(each)} - copied:
        found = look(path)
        if found is None or found.kind != "directory":
            (copied if found is None or is_within(path, index.overwrite) else conflicts).add(path)
            conflicts.difference_update(copied.intersection([path]))
    kept = {path for path in conflicts if is_within(path, index.keep)}
    removed, left = _plan_removals(index, known, look)
    others = {path: entry for path, entry in known.items() if not is_within(path, index.parts or [""])}
    return SyncPlan(
        copied=sorted(path for path in copied if kept.isdisjoint(_list_parents(path))),
        removed=removed,
        conflicts=sorted(conflicts - kept),
        left=left,
        modes=sorted(path for path in modes if path not in kept),
        base={**others, **{path: known[path] for path in left}, **entries},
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
        if is_within(path, index.overwrite) or (follows and _is_same(found, base[path])):
            removed.append(path)
        elif found.kind != "directory" and not is_within(path, index.keep):
            left.append(path)
    return removed, left


def is_within(path: str, tops: Iterable[str]) -> bool:
    """Return whether the relative `path` is one of `tops`, or below one. All paths are below ""."""
    return any(not top or path == top or path.startswith(f"{top}/") for top in tops)


def _list_parents(path: str) -> list[str]:
    parts = path.split("/")
    return ["/".join(parts[:count]) for count in range(1, len(parts))]


def _is_same(one: Entry | None, other: Entry | None) -> bool:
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
