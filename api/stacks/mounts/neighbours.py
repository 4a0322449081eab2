"""Finds the other stacks that use a project's folders. Under docker compose, they would all see the same files."""

from collections.abc import Iterator
from typing import Literal

from msgspec import Struct

from api.admission.old_copies import MayRead
from api.formats.compose.mounts.facts import MovedPaths, ProjectFacts, ProjectOrigins
from api.formats.compose.translation import list_stack_specs
from consensus.model.mount_source import (
    MountSource,
    Separation,
    SourceOrigin,
    find_relative_path,
    paths_overlap,
    spell_path_source,
)
from consensus.model.volume import Volume
from consensus.queries.mount_sources.folder_owners import FolderOwners
from consensus.queries.mount_sources.source_homes import find_machine_node
from consensus.queries.volumes.host_path_homes import find_home_node
from consensus.store import secondary_indexes
from consensus.store.state import State

Relation = Literal["same", "renamed", "other"]


class Neighbour(Struct, frozen=True, kw_only=True):
    """A source of another stack that overlaps with one of the project's, while at least one of them is written to.

    Attributes:
        volume: its home, or None if it became config files.
        relation: whether that stack was deployed from the `same` project folder, from this one under the name that it
            had before it was `renamed`, or from an `other`.
        path: the present path of its folder.
        has_moved: whether its folder was moved since that stack's last deploy.
    """

    stack: str
    volume: Volume | None
    record: MountSource
    relation: Relation
    path: str
    has_moved: bool

    @property
    def is_in_place(self) -> bool:
        """Whether its live files are in the folder itself."""
        return self.volume is not None and self.volume.type == "hostpath"

    @property
    def has_own_data(self) -> bool:
        """Whether its files live in a volume, so that the folder itself is only an old copy."""
        return self.volume is not None and self.volume.type not in ("hostpath", "folder")


def map_neighbours(state: State, stack: str, facts: ProjectFacts, may_read: MayRead) -> dict[str, list[Neighbour]]:
    """Return the neighbours of each source, except those that a user has separated it from."""
    if (origins := facts.origins) is None:
        return {}
    moved, found = MovedPaths(origins), dict[str, list[Neighbour]]()
    written, owners = {mount.source for mount in facts.mounts if not mount.read_only}, FolderOwners(state)
    for other, volume, record in list_records_from_machine(state, origins.machine):
        origin, path = record.find_origin(origins.machine), moved.find_source(record)
        if other == stack or origin is None or path is None or not may_read(other):
            continue
        for source, own in origins.paths.items():
            is_separate = volume is not None and Separation(stack, source) in volume.separations
            if paths_overlap(own, path) and (record.is_written or source in written) and not is_separate:
                relation = _find_relation(state, stack, origins, moved, other, origin)
                if relation == "other" and volume is not None and not _owns_folder(owners, volume, origin):
                    continue
                neighbour = Neighbour(
                    stack=other,
                    volume=volume,
                    record=record,
                    relation=relation,
                    path=path,
                    has_moved=path != origin.place.path,
                )
                found.setdefault(source, []).append(neighbour)
    return {source: _drop_outer_copies(origins.paths[source], each) for source, each in found.items()}


def _owns_folder(owners: FolderOwners, volume: Volume, origin: SourceOrigin) -> bool:
    """Return False for a volume whose folder has the live files of another stack, or would get them by sharing."""
    path = origin.place.path
    is_live = owners.find_live_folder(origin.machine, path) == path
    return volume.type in ("hostpath", "folder") or not (is_live or owners.is_second_copy(volume, origin))


def _drop_outer_copies(path: str, neighbours: list[Neighbour]) -> list[Neighbour]:
    """Leave out the copies of folders around one that is used in place and contains `path`. They lack its files."""
    live = [each.path for each in neighbours if each.is_in_place and find_relative_path(path, each.path) is not None]
    return [
        each
        for each in neighbours
        if not (each.has_own_data and any(find_relative_path(inner, each.path) for inner in live))
    ]


def list_records_from_machine(state: State, machine: str) -> Iterator[tuple[str, Volume | None, MountSource]]:
    for key in state.find(secondary_indexes.VOLUMES_BY_ORIGIN_MACHINE, machine):
        volume = state.volumes[key]
        yield from ((volume.namespace, volume, each) for each in volume.sources or ())
    for stack in state.find(secondary_indexes.STACKS_BY_ORIGIN_MACHINE, machine):
        yield from ((stack, None, each) for each in state.stack_states[stack].embedded_sources)


def _find_relation(
    state: State, stack: str, origins: ProjectOrigins, moved: MovedPaths, other: str, origin: SourceOrigin
) -> Relation:
    if (moved.find_by_identity(origin.project) or origin.project.path) != origins.project:
        return "other"
    # A name that a user gives, such as `staging`, asks for a second stack, as long as there is a first.
    is_unintended = stack == origins.name or not any(list_stack_specs(state, other))
    return "renamed" if origin.names_stack and other != origins.name and is_unintended else "same"


def is_second_stack_of_project(neighbours: list[Neighbour]) -> bool:
    """Return whether the project is deployed under another name, too, in which case it gets separate data."""
    relations = {each.relation for each in neighbours}
    return "same" in relations and "renamed" not in relations


def map_shared_sources(
    state: State, facts: ProjectFacts, neighbours: dict[str, list[Neighbour]], may_read: MayRead
) -> dict[str, str]:
    """Return the sources whose real folder on a node is what others use, each with that node."""
    origins = facts.origins
    if origins is None or facts.adopts:
        return {}
    own_node = find_machine_node(state, origins.machine)
    written = {mount.source for mount in facts.mounts if not mount.read_only}
    binds, shared = list(_list_host_paths(state, may_read)) if own_node else [], {}
    for source, path in origins.paths.items():
        own = neighbours.get(source, [])
        # A host path is another folder on each node, so the source is the same one only if it is inside or at home.
        bound_nodes = [
            node_id
            for top, is_written in binds
            if (is_written or source in written) and _is_same_folder(path, top, origins.project, is_written=is_written)
            if (node_id := find_home_node(state, top) or own_node) == own_node
            or find_relative_path(path, top) is not None
        ]
        in_place = [each.volume for each in own if not each.has_own_data]
        node_id = next((each.node_id for each in in_place if each is not None and each.node_id), None)
        node_id = node_id or next(iter(bound_nodes), own_node)
        if node_id and (bound_nodes or in_place) and not is_second_stack_of_project(own):
            shared[source] = node_id
    return shared


def _is_same_folder(path: str, host_path: str, project: str, *, is_written: bool) -> bool:
    """Return whether a service that mounts `host_path` is meant to share the files of the source at `path`.

    That is not so for a mount of a whole tree with the project in it, such as ``/`` or ``/srv``.
    """
    if find_relative_path(host_path, path) is not None:
        return True
    return is_written and paths_overlap(path, host_path) and find_relative_path(project, host_path) is None


def _list_host_paths(state: State, may_read: MayRead) -> Iterator[tuple[str, bool]]:
    """Yield each host path that an app or job mounts, and whether that mount is writable."""
    index = secondary_indexes.SPECS_BY_HOST_PATH
    for name in sorted({name for path in state.list_terms(index) for name, _ in state.find(index, path)}):
        row = state.apps.get(name) or state.jobs.get(name)
        if row is not None and may_read(row.spec.namespace):
            binds = (bind for _, container in row.spec.containers for bind in container.binds)
            yield from ((spell_path_source(bind.host_path), not bind.read_only) for bind in binds)
