"""Finds the recorded home of a source: by its path in the stack's files, or by its origin on a machine."""

from collections.abc import Collection, Iterable, Mapping

from msgspec import Struct

from api.formats.compose.mounts.facts import MovedPaths, ProjectFacts, SourceHome
from consensus.model.mount_source import (
    MountSource,
    Separation,
    find_relative_path,
    is_path_source,
    join_sub_paths,
    list_parents,
    paths_overlap,
)
from consensus.model.volume import Volume
from consensus.queries.mount_sources.source_homes import map_moved_homes


class HomeRecord(Struct, frozen=True):
    """A recorded source, with its volume and that volume's unqualified name."""

    name: str
    volume: Volume
    source: MountSource

    @property
    def live_path(self) -> str:
        """The source's folder on the node, if the volume is used in place."""
        return join_sub_paths(self.volume.path or "", self.source.sub_path)

    def make_home(self, inner: str = "") -> SourceHome:
        """Return the home of the source, or of the path `inner` within it."""
        return SourceHome(self.name, join_sub_paths(self.source.sub_path, inner), self.volume.type == "folder")


class RecordedHomes:
    """The recorded homes of one stack, as they apply to a project.

    Args:
        volumes: keyed by unqualified name.
        own_node: the node on whose machine the project's files are, if any.
    """

    def __init__(self, volumes: Mapping[str, Volume], facts: ProjectFacts, own_node: str | None = None) -> None:
        self._facts = facts
        self._mounted = {mount.source for mount in facts.mounts}
        left = map_moved_homes(volumes)
        records = [
            HomeRecord(name, volume, source)
            for name, volume in sorted(volumes.items())
            for source in volume.sources or ()
            if is_path_source(source.path) and join_sub_paths(name, source.sub_path) not in left
        ]
        mounted_paths = {} if facts.origins is None else facts.origins.paths
        moved = None if facts.origins is None else MovedPaths(facts.origins)
        new_paths = [
            (each, moved and _find_moved_node_folder(each, moved, mounted_paths, own_node)) for each in records
        ]
        self.in_place_moves = [(each, path) for each, path in new_paths if path]
        """The records of the node's folders that were moved with their live files, each with the new path.

        These records no longer apply.
        """
        self.moved_in_place = {path for _, path in self.in_place_moves}
        self.records = [each for each, path in new_paths if each.volume.type != "folder" and not path]
        """The records of data. Volumes of type `folder` only hold copies of the project's files."""
        self._copies = {each.source.path: each for each in records if each.volume.type == "folder"}
        self._current = {each.source.path: each for each in self.records if not each.source.is_former}
        self._former = {each.source.path: each for each in self.records if each.source.is_former}
        self._by_path = {(path[0], facts.make_absolute(path)): each for path, each in self._current.items()}
        self._by_origin: dict[str, list[HomeRecord]] = {}
        self._moved = moved
        self._real_paths = set(mounted_paths.values())
        for each in self.records:
            # Until its first deploy from this machine, a source is wherever its path leads there.
            by_path = None if each.source.is_former else mounted_paths.get(each.source.path)
            if moved is not None and (path := moved.find_source(each.source) or by_path) is not None:
                self._by_origin.setdefault(path, []).append(each)

    def find_record(self, source: str) -> HomeRecord | None:
        """Return the record of exactly this source."""
        found = self._current.get(source) or self._find_usable_former_record(source)
        return found if found is not None and self._can_hold(found.make_home(), source) else None

    def _can_hold(self, home: SourceHome, source: str) -> bool:
        """Return False for a file and a volume's root, which was made while the file was missing, as Docker does."""
        return bool(home.sub_path) or self._facts.get_source(source).kind != "file"

    def find_read_only_copy(self, source: str) -> SourceHome | None:
        found = self._copies.get(source)
        return None if found is None else found.make_home()

    def find_by_parent(self, source: str, *, is_data: bool) -> SourceHome | None:
        """Return the source's place in the home of its nearest parent that was written to, or any if it `is_data`."""
        parents = (self._by_path.get((source[0], top)) for top, _ in list_parents(self._facts.make_absolute(source)))
        return _choose_nearest(
            (self._facts.find_inner_path(source, each.source.path) or None, each)
            for each in parents
            if each is not None and (is_data or each.source.is_written)
        )

    def find_by_origin(self, source: str) -> SourceHome | None:
        """Return the home that this folder, or a parent, had under any path when it was deployed from this machine."""
        if self._facts.origins is None or (path := self._facts.origins.paths.get(source)) is None:
            return None
        return _choose_nearest(
            (inner, each)
            for top, inner in list_parents(path)
            for each in self._by_origin.get(top, ())
            if (not inner or each.source.is_written)
            and not _is_separate(each, source)
            and self._can_hold(each.make_home(inner), source)
        )

    def find_by_node_path(self, path: str, node_machines: Collection[str]) -> SourceHome | None:
        """Return the home of the project folder that a host path leads into, whose own files are only an old copy."""
        return _choose_nearest(
            (find_relative_path(path, origin.place.path), each)
            for each in self._current.values()
            if each.source.is_written and each.volume.type == "local" and not _is_separate(each, path)
            for origin in each.source.origins
            if origin.machine in node_machines
        )

    def has_moved(self, record: HomeRecord) -> bool:
        """Return whether the record's folder is now mounted under another path."""
        if self._facts.origins is None or self._moved is None:
            return False
        now = self._moved.find_source(record.source)
        return now in self._real_paths and self._facts.origins.paths.get(record.source.path) != now

    def _find_usable_former_record(self, source: str) -> HomeRecord | None:
        """Return the record of a source before its rename, if the project seems to be a version from that time."""
        if (found := self._former.get(source)) is None:
            return None
        address, origins = found.make_home().address, self._facts.origins
        is_replaced = any(
            paths_overlap(each.make_home().address, address)
            for path, each in self._current.items()
            if path in self._mounted
        )
        # On the machine where it was moved, the origin says whether it was moved back.
        is_seen = origins is not None and found.source.find_origin(origins.machine) is not None
        return None if is_replaced or is_seen or _is_separate(found, source) else found


def _find_moved_node_folder(
    record: HomeRecord, moved: MovedPaths, mounted_paths: Mapping[str, str], own_node: str | None
) -> str | None:
    """Return the new path of a folder that is used in place on the client's machine.

    It has one if it was moved, or if a user has decided to leave it for the project's copy.
    """
    volume = record.volume
    if volume.type != "hostpath" or own_node is None or volume.node_id != own_node:
        return None
    source, origin = record.source, record.source.find_origin(moved.machine)
    if _is_separate(record, source.path) and not source.is_former:
        path = mounted_paths.get(source.path)
    else:
        path = moved.find_source(source) if origin is not None and origin.place.path == record.live_path else None
    return None if path == record.live_path else path


def _is_separate(record: HomeRecord, source: str) -> bool:
    return Separation(record.volume.namespace, source) in record.volume.separations


def _choose_nearest(found: Iterable[tuple[str | None, HomeRecord]]) -> SourceHome | None:
    """Return the home in the record with the shortest inner path. Records whose inner path is None do not apply."""
    usable = [(inner, each) for inner, each in found if inner is not None]
    if not usable:
        return None
    inner, record = min(usable, key=lambda pair: (len(pair[0]), pair[1].source.is_former))
    return record.make_home(inner)
