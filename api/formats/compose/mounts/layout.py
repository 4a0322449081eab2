"""Gives each mounted source its recorded home, or else decides what it becomes.

The decision uses sizes and contents, so it is made only while no data exists. A new source goes into a volume if
containers store data in it, if it is too large for config files, or if it overlaps such data. Of nested sources, the
outermost gets the volume. Files that no container writes get a volume that every node can mount. In an adoption, every
writable file goes into a volume, and a path that other containers use gets its own.
"""

import posixpath
from collections.abc import Collection, Iterator, Mapping
from itertools import chain, count
from pathlib import PurePosixPath

from msgspec import Struct
from msgspec.structs import replace

from api.formats.compose.mounts.facts import ProjectFacts, SourceHome
from api.formats.compose.mounts.recorded import RecordedHomes
from api.views.stack import FOLDER_LABEL
from consensus.model.mount_source import join_sub_paths, list_parents, paths_overlap, spell_path_source
from consensus.model.namespace import make_valid_name
from consensus.model.volume import Volume


class Surroundings(Struct, frozen=True, kw_only=True):
    """What the layout needs to know about the cluster besides the stack's volumes.

    Attributes:
        shared: the sources that others use in place on a node, each with that node.
        moved: the paths to which folders that other stacks use in place were moved.
        own_node: the node on whose machine the project's files are, if the user may mount its folders.
        node_machines: the machines of all nodes.
        host_paths: the host paths that the stack already mounts.
        records_homes: whether the cluster records homes. If not, it finds a named volume by the name alone.
    """

    shared: Mapping[str, str] = {}
    moved: Collection[str] = ()
    own_node: str | None = None
    node_machines: Collection[str] = ()
    host_paths: Collection[str] = ()
    records_homes: bool = True


def resolve_homes(
    facts: ProjectFacts,
    volumes: Mapping[str, Volume],
    around: Surroundings = Surroundings(),  # noqa: B008
) -> dict[str, SourceHome]:
    """Return the home of each source that has or gets one. `volumes` are the stack's, by unqualified name."""
    layout = _Layout(facts, volumes, around)
    # Outer sources first, so that the recursion through parents stays shallow.
    sources = sorted({mount.source for mount in facts.mounts}, key=lambda each: (len(facts.make_absolute(each)), each))
    return {source: home for source in sources if (home := layout.find_home(source)) is not None}


def derive_names(source: str, suffix: str = "") -> tuple[str, str]:
    """Derive a volume or config name from a source, and a second one with a hash.

    For example, ``./proxy/nginx.conf`` becomes ``proxy.nginx.conf``.
    """
    text = (".".join(part for part in PurePosixPath(source).parts if part not in ("..", "/")) or "folder") + suffix
    return make_valid_name(text), make_valid_name(f"./{text}")


class _Layout:
    def __init__(self, facts: ProjectFacts, volumes: Mapping[str, Volume], around: Surroundings) -> None:
        self._facts = facts
        self._volumes = volumes
        self._recorded = RecordedHomes(volumes, facts, around.own_node)
        self._moved = {
            source: around.own_node
            for source, path in ({} if facts.origins is None else facts.origins.paths).items()
            if around.own_node
            and any(paths_overlap(path, each) for each in (*self._recorded.moved_in_place, *around.moved))
        }
        self._around = replace(around, shared={**self._moved, **around.shared})
        self._declared = set(facts.declared)
        self._homes: dict[str, SourceHome | None] = {}
        self._named: dict[str, str] = {}
        """The source for which each volume without a record was chosen."""
        mounts = [each for each in facts.mounts if not each.source.startswith("/")]
        self._by_path = {facts.make_absolute(each.source): each.source for each in mounts}
        self._by_real_path: dict[str, str] = {}
        for source in sorted(self._by_path.values(), key=lambda each: (bool(facts.get_source(each).link), each)):
            self._by_real_path.setdefault(self._get_real_path(source), source)
        self._written = {each.source for each in mounts if not each.read_only}
        self._data = {
            source for source in self._written if (it := facts.get_source(source)).kind != "file" or it.looks_like_data
        }
        homeless = (source for source in sorted(self._data) if self._find_existing_home(source) is None)
        self._around_data = {outer for source in homeless for outer, _ in self._list_mounted_parents(source)}

    def find_home(self, source: str) -> SourceHome | None:
        """Return the home of a source, or None if it becomes config files or stays a host path."""
        if source.startswith("/"):
            return self._find_host_path_home(source)
        if source not in self._homes:
            is_forced = self._facts.adopts and source in self._written
            found = self._find_existing_home(source) or self._choose_new_home(source)
            self._homes[source] = found or (self._make_own_home(source) if is_forced else None)
        return self._homes[source]

    def _find_host_path_home(self, path: str) -> SourceHome | None:
        if (record := self._recorded.find_record(path)) is not None:
            return record.make_home()
        if path in self._around.host_paths:
            return None
        by_parent = self._recorded.find_by_parent(path, is_data=True)
        return by_parent or self._recorded.find_by_node_path(path, self._around.node_machines)

    def _find_existing_home(self, source: str) -> SourceHome | None:
        if (record := self._recorded.find_record(source)) is not None:
            return record.make_home()
        if source in self._moved:
            return None
        if (claimed := self._claim_unrecorded_volume(source)) is not None:
            return claimed
        if self._facts.get_source(source).is_shared or self._can_only_be_embedded(source):
            return None
        by_parent = self._recorded.find_by_parent(source, is_data=source in self._data)
        return by_parent or self._recorded.find_by_origin(source)

    def _can_only_be_embedded(self, source: str) -> bool:
        """Return whether the source has files that would not arrive in a volume."""
        facts = self._facts.get_source(source)
        return not self._facts.can_copy and (facts.fits or facts.kind == "file")

    def _choose_new_home(self, source: str) -> SourceHome | None:
        facts, parents = self._facts.get_source(source), list(self._list_mounted_parents(source))
        if facts.is_shared:
            return self._make_own_home(source)
        is_data = source in self._data or source in self._around_data or source in self._around.shared
        is_near_data = is_data or any(outer in self._data or outer in self._around.shared for outer, _ in parents)
        if not is_near_data and source not in self._written:
            if (copy := self._find_read_only_copy(source)) is not None:
                return copy
            if self._facts.can_copy and facts.has_files and not facts.fits:
                return replace(self._make_own_home(source, ".ro"), on_all_nodes=True)
        if self._can_only_be_embedded(source):
            return None
        enclosing = self._find_enclosing_home(source, parents) if is_near_data else None
        # Others still write to a moved folder, so it cannot become a part of a copy.
        if enclosing is not None and (enclosing.host_path or source not in self._moved):
            return enclosing
        if source in self._around.shared:
            return self._make_shared_home(source)
        return None if facts.fits and not is_data else self._make_own_home(source)

    def _get_real_path(self, source: str) -> str:
        origins = self._facts.origins
        return (origins and origins.paths.get(source)) or self._facts.make_absolute(source)

    def _list_mounted_parents(self, source: str) -> Iterator[tuple[str, str]]:
        """Yield each other mounted source that contains the files of `source`, nearest first, with the path between."""
        for path, inner in list_parents(self._get_real_path(source)):
            if (outer := self._by_real_path.get(path, source)) == source:
                continue
            # With origins, the paths are free of links.
            if self._facts.origins is not None or self._facts.find_inner_path(source, outer) is not None:
                yield outer, inner

    def _find_enclosing_home(self, source: str, parents: list[tuple[str, str]]) -> SourceHome | None:
        for outer, inner in parents:
            if (home := self.find_home(outer)) is not None and not home.on_all_nodes:
                return replace(home, sub_path=join_sub_paths(home.sub_path, inner))
        if source not in self._data or source.startswith(".."):
            return None
        # An earlier version may have put the data into the volume of a parent that is no longer mounted.
        for outer in (spell_path_source(str(each)) for each in PurePosixPath(source).parents):
            between = self._facts.find_inner_path(source, outer)
            if between and (name := self._claim_name(outer, "", is_written=True)):
                return SourceHome(name, between)
        return None

    def _list_possible_shapes(self, source: str) -> list[tuple[str, str]]:
        """Return (name suffix, path in the volume) for a folder, a file, or both if the source is missing."""
        kind = self._facts.get_source(source).kind
        return [("", "")] * (kind != "file") + [(".file", posixpath.basename(source))] * (kind != "folder")

    def _claim_unrecorded_volume(self, source: str, ending: str = "") -> SourceHome | None:
        for suffix, sub_path in self._list_possible_shapes(source):
            if name := self._claim_name(source, suffix + ending, is_written=bool(ending) or source in self._written):
                return SourceHome(name, sub_path, on_all_nodes=bool(ending))
        return None

    def _claim_name(self, source: str, suffix: str, *, is_written: bool) -> str | None:
        """Return the volume without a record that has the source's name, as earlier versions would have used it.

        For a source that nothing writes, the volume must also have begun as a copy of project files.
        """
        plain, hashed = derive_names(source, suffix)
        usual, other = (hashed, plain) if plain in self._declared else (plain, hashed)
        for name in (usual, other) if self._around.records_homes else (usual,):
            volume = self._volumes.get(name)
            if volume is None or volume.sources is not None:
                continue
            is_suitable = FOLDER_LABEL in volume.labels or (is_written and name == usual)
            if is_suitable and self._named.setdefault(name, source) == source:
                return name
        return None

    def _find_read_only_copy(self, source: str) -> SourceHome | None:
        found = self._recorded.find_read_only_copy(source)
        if found is not None and found.sub_path in (path for _, path in self._list_possible_shapes(source)):
            return found
        return self._claim_unrecorded_volume(source, ".ro")

    def _make_own_home(self, source: str, ending: str = "") -> SourceHome:
        suffix, sub_path = self._list_possible_shapes(source)[0]
        return SourceHome(self._choose_free_name(source, suffix + ending), sub_path)

    def _make_shared_home(self, source: str) -> SourceHome:
        assert self._facts.origins is not None
        home, place = self._make_own_home(source), self._facts.origins.describe_place(self._get_real_path(source))
        # A volume's own path must be a folder that exists.
        inner = posixpath.basename(place.path) if home.sub_path else place.rest
        top = PurePosixPath(place.path).parents[len(PurePosixPath(inner).parts) - 1] if inner else place.path
        node_id = self._around.shared[source]
        # A folder that was moved back gets the volume that it has left.
        left = (
            name
            for name, each in sorted(self._volumes.items())
            if (each.type, each.path, each.node_id) == ("hostpath", str(top), node_id)
            and each.sources
            and all(record.is_former for record in each.sources)
        )
        return SourceHome(next(left, home.volume), inner, host_path=str(top), node_id=node_id)

    def _choose_free_name(self, source: str, suffix: str) -> str:
        numbered = (derive_names(source, f"{suffix}-{number}")[0] for number in count(2))
        return next(
            name
            for name in chain(derive_names(source, suffix), numbered)
            if name not in self._declared
            and name not in self._volumes
            and self._named.setdefault(name, source) == source
        )
