"""Plans how a folder sync treats each edited store, such as a database, as a single unit. Does no I/O.

A store is a group of files that are valid only together. The base is the folder's state at the last sync. Each edited
store is handled in one of three ways:

- idle: the volume's store is unchanged since the last sync. It is replaced by an exact copy of the folder's store.
- skipped: containers have written to the volume's store, or have it open for writing. None of its files is added,
  replaced or deleted.
- replaced: the user has named the store in `overwrite`. It is replaced by an exact copy of the folder's store once its
  writers have stopped.

A store that containers have written to stays protected even if the folder gets an identical copy of it. Its entries in
the base then have the kind `other`, which matches nothing in the volume.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from posixpath import join, split
from typing import Protocol

from msgspec.structs import replace

from runtime.volumes.sync.database_detection import DatabaseFinder, Store, is_sqlite_in_wal_mode
from runtime.volumes.sync.folder_plan import (
    ROOT,
    DatabaseSyncPlan,
    Entry,
    FolderDatabase,
    FolderIndex,
    has_same_content,
    is_within,
)

_LISTED_FILES = 10


class VolumeView(Protocol):
    """Read-only access to a volume's files. Symbolic links are never followed."""

    def read_entry(self, path: str) -> Entry | None:
        """Return the entry at `path`, or None if there is none."""

    def read_entry_metadata(self, path: str) -> Entry | None:
        """Return the entry at `path` without reading the file, so that `content` is empty."""

    def list_names(self, path: str) -> Collection[str]:
        """Return the names in a directory; empty if `path` is not a directory."""

    def read_head(self, path: str) -> bytes | None:
        """Return the first bytes of a file, or None if there is no such file; see `DatabaseFinder`."""

    def is_open_for_writing(self, paths: Collection[str]) -> bool:
        """Return whether a process has one of the files open for writing."""


def plan_database_sync(
    index: FolderIndex,
    base: Mapping[str, Entry] | None,
    volume: VolumeView,
    *,
    created_at_s: float,
    is_sent: Callable[[Entry], bool] = lambda entry: True,
) -> DatabaseSyncPlan:
    """Plan how a sync treats the stores (groups of files, such as databases) that were edited in the client's folder.

    `is_sent` returns whether the client has sent a file's contents.
    """
    return _DatabaseSyncPlanner(index, base, volume, created_at_s, is_sent).run()


def walk(list_names: Callable[[str], Collection[str]], top: str) -> Iterator[str]:
    """Yield the paths below `top`."""
    waiting = [top]
    while waiting:
        directory = waiting.pop()
        paths = [join(directory, name) for name in list_names(directory)]
        yield from paths
        waiting += paths


def list_database_paths(store: Store, list_names: Callable[[str], Collection[str]]) -> set[str]:
    """Return the paths that belong to `store`, listing directories with `list_names`."""
    tops = {path for name in list_names(store.directory) if store.contains(path := join(store.directory, name))}
    parent, name = split(store.directory)
    itself = {store.directory} if store.spans_whole_directory and name in list_names(parent) else set()
    return itself.union(tops, *(walk(list_names, top) for top in tops))


class _DatabaseSyncPlanner:
    def __init__(
        self,
        index: FolderIndex,
        base: Mapping[str, Entry] | None,
        volume: VolumeView,
        created_at_s: float,
        is_sent: Callable[[Entry], bool],
    ) -> None:
        self._index, self._entries = index, index.entries
        self._base, self._has_base = base or {}, base is not None
        self._volume = volume
        self._created_at_s = created_at_s
        self._is_sent = is_sent
        self._plan = DatabaseSyncPlan()
        self._client_names: dict[str, set[str]] = defaultdict(set)
        for directory, name in map(split, {*self._entries, *self._base}):
            self._client_names[directory].add(name)
        self._finder = DatabaseFinder(self._list_names, volume.read_head, self._is_client_file)

    def _list_names(self, directory: str) -> Collection[str]:
        return {*self._client_names.get(directory, ()), *self._volume.list_names(directory)}

    def _is_client_file(self, path: str) -> bool:
        entry = self._entries.get(path) or self._base.get(path)
        return entry is not None and entry.kind in ("file", "other") and bool(entry.content)

    def run(self) -> DatabaseSyncPlan:
        edited = sorted(path for path in {*self._entries, *self._base} if self._is_edited(path))
        found = {path: store for path in edited if (store := self._finder.find(path)) is not None}
        # Replacing a directory with a file or a link would delete the stores below it.
        covering: dict[Store, set[str]] = defaultdict(set)
        for path in edited:
            if path not in found and path in self._entries and self._entries[path].kind != "directory":
                for store in filter(None, map(self._finder.find, walk(self._volume.list_names, path))):
                    covering[store].add(path)
        for store in sorted({*found.values(), *covering}, key=lambda store: (store.path, store.kind)):
            self._plan_database(store, covering.get(store, set()))
        held = {path: entry for path, entry in self._base.items() if entry.kind == "other"}
        for path in held.keys() - self._plan.paths - set(edited):
            self._plan.paths.add(path)
            self._plan.base[path] = held[path]
        return self._plan

    def _is_edited(self, path: str) -> bool:
        entry, before = self._entries.get(path), self._base.get(path)
        if entry is None or before is None:
            return entry is not before and is_within(path, self._index.parts or [""])
        is_other_kind = before.kind not in (entry.kind, "other")
        return is_other_kind or entry.content != before.content or entry.mode != before.mode

    def _plan_database(self, store: Store, covering: set[str]) -> None:
        paths = {
            path
            for path in list_database_paths(store, self._list_names) - self._plan.paths
            if is_within(path, self._index.parts or [""]) and not self._is_syncable_config_file(store, path)
        }
        present = {path: entry for path in paths if (entry := self._volume.read_entry_metadata(path)) is not None}
        # An empty directory is not a database yet.
        has_data = any(entry.kind != "directory" for entry in present.values())
        is_live = self._is_written_by_containers(store, paths, present, has_data=has_data)
        edits = sorted(path for path in paths | covering if self._is_edited(path) and self._differs_from_volume(path))
        is_named = bool(edits) and self._is_named_in_overwrite(store)
        if not (is_live or is_named) and not any(path in self._entries for path in edits):
            # The normal rules for deleted files apply. They never leave a mixture of old and new files.
            return
        self._plan.paths |= paths
        names = [split(path)[1] for path in paths if path in self._entries and split(path)[0] == store.directory]
        described = FolderDatabase(path=store.path, kind=store.kind, files=edits[:_LISTED_FILES])
        is_safe = not is_live and (store.is_complete(names) or not has_data) and self._are_contents_uploaded(edits)
        if is_named:
            self._plan.replaced += [described] if has_data else []
            # Writers change files as they stop, so files that are currently equal must be sent too.
            self._replace_database(store, paths, present, paths)
        elif not (is_live or has_data or self._has_base or self._index.read_only):
            # Containers may have deleted the store, so treat it like ordinary files.
            self._plan.paths -= paths
        elif is_safe:
            self._plan.idle += [store] if has_data else []
            self._replace_database(store, paths, present, edits)
        else:
            self._plan.paths |= covering
            self._skip_database(store, paths | covering, described)

    def _are_contents_uploaded(self, paths: Collection[str]) -> bool:
        """Return whether the client has sent the contents of all files among `paths`.

        The client does not upload a database that was open during the preceding dry run, even if it has been closed
        since.
        """
        entries = (self._entries[path] for path in paths if path in self._entries)
        return all(self._is_sent(entry) for entry in entries if entry.kind == "file")

    def _is_syncable_config_file(self, store: Store, path: str) -> bool:
        if not store.is_configuration(path):
            return False
        return path in self._index.overwrite or has_same_content(self._volume.read_entry(path), self._base.get(path))

    def _differs_from_volume(self, path: str) -> bool:
        entry, found = self._entries.get(path), self._volume.read_entry_metadata(path)
        if entry is None or found is None or entry.kind != found.kind:
            return entry is not found
        return not has_same_content(entry, self._volume.read_entry(path))

    def _is_written_by_containers(
        self, store: Store, paths: set[str], present: Mapping[str, Entry], *, has_data: bool
    ) -> bool:
        """Return whether containers have written to the store, or may do so at any moment."""
        files = {path for path, entry in present.items() if entry.kind != "directory"}
        if self._has_base:
            expected = self._base
        else:
            # The files of a volume's first copy are older than the volume.
            if any(present[path].modified_at_s >= self._created_at_s for path in files):
                return True
            if self._index.read_only or not has_data:
                return False
            expected = self._entries
        # A protected entry (kind `other`) without content is a directory.
        known = {path for path in paths if path in expected and expected[path].content}
        if files != known:
            return True
        # Compare the newest files first: one difference is enough, and a store may be large.
        for path in sorted(files, key=lambda path: -present[path].modified_at_s):
            if not has_same_content(self._volume.read_entry(path), expected[path]):
                return True
        # If the database file is mounted on its own, its WAL is inside the container and not visible in the volume.
        is_alone = store.path in self._index.parts and not is_within(store.directory, self._index.parts)
        hides_wal = (
            is_alone and not self._index.read_only and is_sqlite_in_wal_mode(self._volume.read_head(store.path) or b"")
        )
        return self._has_base and bool(files) and (hides_wal or self._volume.is_open_for_writing(files))

    def _is_named_in_overwrite(self, store: Store) -> bool:
        """Return whether `overwrite` explicitly names the store.

        A parent directory does not count, since it may be named to resolve conflicts in other files.
        """
        return any(path == (store.path or ROOT) or store.is_identified_by_path(path) for path in self._index.overwrite)

    def _replace_database(
        self, store: Store, paths: set[str], present: Mapping[str, Entry], copied: Collection[str]
    ) -> None:
        plan, entries = self._plan, self._entries
        files = sorted(path for path, entry in present.items() if entry.kind == "file")
        owner = present.get(store.path) or (present[files[0]] if files else None)
        for path in paths.intersection(copied, entries):
            if path not in present or not present[path].kind == entries[path].kind == "directory":
                plan.copied.add(path)
            if owner is not None:
                plan.owners[path] = owner.uid, owner.gid
        plan.removed |= present.keys() - entries.keys()
        plan.base |= {path: entries[path] for path in paths if path in entries}
        plan.changed.append(store)

    def _skip_database(self, store: Store, paths: set[str], described: FolderDatabase) -> None:
        keep = self._index.keep
        is_accepted = is_within(store.path, keep) or any(map(store.contains, keep))
        if described.files and not is_accepted:
            self._plan.skipped.append(described)
            self._plan.base |= {path: self._base[path] for path in paths if path in self._base}
        else:
            held = {path: replace(self._entries[path], kind="other") for path in paths if path in self._entries}
            self._plan.base |= held
