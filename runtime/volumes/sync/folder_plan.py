"""Plans the sync of a client's folder to the volume that was created from it. Does no I/O.

Each path is compared in a three-way merge of the folder, the volume and the base, which is the folder's state at the
last sync. A file that a container has changed is replaced only on the user's explicit request. While any conflict is
unresolved, nothing is copied, because the files may depend on each other. Groups of files that are known to belong
together, such as databases ("stores"), are planned by `database_sync_plan`.
"""

from collections.abc import Callable, Iterable, Mapping
from posixpath import dirname
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import replace

from consensus.model.mounts import Id
from runtime.volumes.sync.database_detection import Store

INDEX = "index.json"
"""The member of a sync archive that holds the FolderIndex. The other members are file contents, named by digest.

In an initial sync, they are the folder's tree instead, as in a backup.
"""
ROOT = "."
"""Value in `FolderIndex.overwrite` meaning that the user named the folder itself, not a parent directory."""
GIT = "git"
"""The origin of a file that git tracks, which every checkout therefore has until it is deleted."""
_MAX_ORIGINS = 5
_MAX_LISTED_BY_ORIGIN = 1000
_MAX_LISTED_STORES = 100
_MAX_LIST_BYTES = 1024 * 1024
"""Maximum size of each list in a report. The report must fit into one frame of the peer channel."""


class Entry(Struct, frozen=True, array_like=True):
    """A file, directory or symbolic link.

    Attributes:
        content: a file's SHA-256 in hexadecimal, or a link's target.
        origins: the copies of the project that have had the file: `GIT`, or the ID of a folder on some machine. Only
            these can have deleted it; others merely lack it. Older versions ignore this field.
    """

    kind: Literal["file", "directory", "link", "other"]
    content: str = ""
    mode: Annotated[int, Meta(ge=0, le=0o777)] = 0o644
    uid: Id = 0
    gid: Id = 0
    modified_at_s: float = 0.0
    origins: tuple[Annotated[str, Meta(max_length=16)], ...] = ()


class FolderIndex(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The file listing of a client's folder. All paths are relative to it, and "" means the whole folder.

    Attributes:
        parts: the subtrees that `entries` covers. Other paths are left unchanged.
        read_only: whether all containers mount the volume read-only.
        overwrite, keep: paths at or below which conflicts are resolved in favour of the folder (`overwrite`) or the
            volume (`keep`). A database in use is overwritten only if it is named explicitly.
        protected: paths that hold the files of other folders, so that their absence from this one is no deletion.
            Versions before 0.9.0 reject this field.
    """

    entries: dict[str, Entry]
    parts: list[str] = []
    read_only: bool = False
    overwrite: list[str] = []
    keep: list[str] = []
    protected: list[str] | UnsetType = UNSET

    def omit_protected(self, base: dict[str, Entry]) -> dict[str, Entry]:
        """Return `base` without the protected paths, and their parents, that the folder lacks."""
        if not (tops := self.protected or ()):
            return base
        parents = {parent for top in tops for parent in list_parent_paths(top)}
        return {
            path: entry
            for path, entry in base.items()
            if path in self.entries or not (path in parents or is_within(path, tops))
        }

    def validate(self) -> None:
        """Raise ValueError if a path escapes the folder or has no parent entry, or if an entry is invalid."""
        for path, entry in self.entries.items():
            if "\0" in path or not {"", ".", ".."}.isdisjoint(path.split("/")):
                raise ValueError(f"expected a relative path without '..', got {path!r}")
            if "/" in path and self.entries.get(dirname(path), Entry("other")).kind != "directory":
                raise ValueError(f"expected the directory of {path!r}, too")
            if entry.kind == "other" or (entry.kind != "directory" and not entry.content) or "\0" in entry.content:
                raise ValueError(f"{path!r}: expected a directory, a file with its digest or a link with its target")


class FolderDatabase(Struct, frozen=True, kw_only=True):
    """A database in a volume that containers have written to, and whose files differ in the client's folder.

    Attributes:
        path: the database's main file or directory; "" means the whole folder.
        kind: its format, such as SQLite.
        files: up to ten of the files that were added, changed or deleted in the folder.
    """

    path: str
    kind: str
    files: list[str]


class SyncReport(Struct, frozen=True, kw_only=True):
    """The changes that a folder sync makes to a volume, by relative path. Any conflict prevents all changes.

    Attributes:
        copied, removed: the folder's edits that are applied to the volume.
        conflicts: the files that differ and that containers may have changed.
        left: the files that were deleted from the folder but stay in the volume.
        left_by_origin: the paths in `left`, by the copies of the project that have had them. Each list has at most
            1,000 paths.
        complete: whether the lists include all paths. Each list is truncated at 1 MiB.
        up_to_date: whether a sync would change, record and skip nothing.
        kept: a message saying what happened to replaced or skipped files; "" if there were none.
        skipped_databases: the databases that are left unchanged. They do not count as conflicts. At most 100 are
            listed.
        replaced_databases: the databases that `overwrite` names. Their writers are stopped first.
        node_id: after an initial sync, the node that got the files; otherwise "". The lists are then empty.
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
    node_id: str = ""
    left_by_origin: dict[str, list[str]] = {}


class DatabaseSyncPlan(Struct, kw_only=True):
    """The part of a sync plan that covers the stores (databases) that were edited in the folder.

    Attributes:
        paths: all paths in these stores. The rules for ordinary files ignore them.
        base: the stores' entries to record as the common base for the next sync.
        owners: the user and group for added files, which the database program must be able to write.
        changed: the stores that the sync changes or adds.
        idle: the changed stores that exist in the volume and that containers have not written to.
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
    """The planned changes of a folder sync. The lists are sorted, and mean the same as in SyncReport.

    Attributes:
        modes: the paths whose permissions were edited.
        base: the entries to record as the common base for the next sync's three-way merge.
    """

    copied: list[str]
    removed: list[str]
    conflicts: list[str]
    left: list[str]
    modes: list[str]
    base: dict[str, Entry]
    stores: DatabaseSyncPlan

    @property
    def changes_files(self) -> bool:
        return not self.conflicts and bool(self.copied or self.removed or self.modes)

    def report(self, recorded: Mapping[str, Entry] | None) -> SyncReport:
        """Return the report for this plan. `recorded` is the base currently stored for the volume."""
        lists = (sorted({*self.copied, *self.modes}), self.removed, self.conflicts, self.left)
        copied, removed, conflicts, left = cut = tuple(map(_truncate_path_list, lists))
        by_origin: dict[str, list[str]] = {}
        for path in left:
            for origin in self.base[path].origins:
                by_origin.setdefault(origin, []).append(path)
        return SyncReport(
            left_by_origin={origin: paths[:_MAX_LISTED_BY_ORIGIN] for origin, paths in by_origin.items()},
            copied=copied,
            removed=removed,
            conflicts=conflicts,
            left=left,
            complete=cut == lists,
            up_to_date=not (self.changes_files or self.conflicts or self.stores.skipped) and self.base == recorded,
            skipped_databases=self.stores.skipped[:_MAX_LISTED_STORES],
            replaced_databases=self.stores.replaced[:_MAX_LISTED_STORES],
        )


def plan_sync(
    index: FolderIndex,
    base: Mapping[str, Entry] | None,
    look: Callable[[str], Entry | None],
    *,
    created_at_s: float,
    stores: DatabaseSyncPlan,
    was_writable: bool = False,
) -> SyncPlan:
    """Plan a sync by comparing the folder, the base and the volume.

    Args:
        base: the folder's entries at the last sync; None if unknown, as after a restore or a copy made by an earlier
            version.
        look: returns the volume's entry at a path. It is called only for paths that may have been edited.
        created_at_s: when the volume was created. Files from the initial copy are older than this.
        was_writable: whether containers may ever have written to the volume.
    """
    known = {path: entry for path, entry in (base or {}).items() if path not in stores.paths}
    entries = {
        path: _merge_origins(entry, known.get(path))
        for path, entry in index.entries.items()
        if path not in stores.paths
    }
    copied, modes = set(stores.copied), []
    conflicts: set[str] = set()
    for path, entry in entries.items():
        before = known.get(path)
        if before is not None and before.kind == entry.kind != "link" and before.mode != entry.mode:
            found = look(path)
            modes += [path] if found is not None and found.kind == entry.kind else []
        if has_same_content(entry, before) or has_same_content(entry, found := look(path)):
            continue
        if found is not None and found.kind == "directory":
            is_untouched = False  # Containers may have put files there.
        elif base is not None:
            is_untouched = has_same_content(found, before)
        elif found is None:
            # A file that is newer than the volume was not in its initial copy, so no container has deleted it. A
            # directory has no recorded time, and creating one brings back no data.
            is_untouched = index.read_only or entry.kind == "directory" or entry.modified_at_s > created_at_s
        else:
            is_untouched = index.read_only and found.modified_at_s < created_at_s
        (copied if is_untouched or is_within(path, index.overwrite) else conflicts).add(path)
    for path in {parent for each in copied for parent in list_parent_paths(each)} - copied:
        found = look(path)
        if found is None or found.kind != "directory":
            (copied if found is None or is_within(path, index.overwrite) else conflicts).add(path)
            conflicts.difference_update(copied.intersection([path]))
    kept = {path for path in conflicts if is_within(path, index.keep)}
    removed, left = _plan_removals(index, known, look, was_writable=was_writable)
    others = {path: entry for path, entry in known.items() if not is_within(path, index.parts or [""])}
    return SyncPlan(
        copied=sorted(path for path in copied if kept.isdisjoint(list_parent_paths(path))),
        removed=sorted({*removed, *stores.removed}),
        conflicts=sorted(conflicts - kept),
        left=left,
        modes=sorted(path for path in modes if path not in kept),
        base={**others, **{path: known[path] for path in left}, **entries, **stores.base},
        stores=stores,
    )


def _merge_origins(entry: Entry, before: Entry | None) -> Entry:
    """Add the other folders that have had the file. The newest sync decides whether git tracks or ignores it."""
    if before is None or not entry.origins or entry.origins == before.origins:
        return entry
    others = (origin for origin in before.origins if origin != GIT and origin not in entry.origins)
    return replace(entry, origins=(*entry.origins, *others)[:_MAX_ORIGINS])


def _plan_removals(
    index: FolderIndex, base: Mapping[str, Entry], look: Callable[[str], Entry | None], *, was_writable: bool
) -> tuple[list[str], list[str]]:
    """Split the paths deleted from the folder into those to remove and those to leave in the volume.

    A fresh clone of a project lacks the data that git ignores, and the volume may hold the only copy. Files are
    therefore removed automatically only for a read-only folder that still has at least half of its entries. If it
    was writable before, this copy of the project must also have had the file. Other removals need the user's explicit
    request.
    """
    follows = index.read_only and 2 * len(index.entries) >= len(base)
    origins = {origin for entry in index.entries.values() for origin in entry.origins}
    removed, left = [], []
    for path in sorted(base.keys() - index.entries.keys()):
        if not is_within(path, index.parts or [""]) or (found := look(path)) is None:
            continue
        is_deleted = follows and not (was_writable and origins.isdisjoint(base[path].origins))
        if is_within(path, index.overwrite) or (is_deleted and has_same_content(found, base[path])):
            removed.append(path)
        elif found.kind != "directory" and not is_within(path, index.keep):
            left.append(path)
    return removed, left


def is_within(path: str, tops: Iterable[str]) -> bool:
    """Return whether the relative `path` is one of `tops`, or below one. All paths are below ""."""
    return any(not top or path == top or path.startswith(f"{top}/") for top in tops)


def list_parent_paths(path: str) -> list[str]:
    parts = path.split("/")
    return ["/".join(parts[:count]) for count in range(1, len(parts))]


def has_same_content(one: Entry | None, other: Entry | None) -> bool:
    """Return whether two entries have the same kind and content.

    Owners and permissions are ignored, because entrypoints change them at each start.
    """
    if one is None or other is None:
        return one is other
    return (one.kind, one.content) == (other.kind, other.content)


def _truncate_path_list(paths: list[str]) -> list[str]:
    room = _MAX_LIST_BYTES
    for count, path in enumerate(paths):
        if (room := room - len(path.encode()) - 4) < 0:
            return paths[:count]
    return paths
