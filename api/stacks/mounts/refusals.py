"""The changes of a stack's mounts that would strand or split written data, and so need a person's decision."""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Iterator, Mapping

from msgspec import Struct

from api.formats.compose.mounts.facts import MovedPaths, ProjectFacts, ProjectMount, SourceHome
from api.formats.compose.mounts.recorded import HomeRecord, RecordedHomes
from api.formats.compose.translation import list_stack_specs
from api.formats.compose.volume_names import to_named_source
from api.http.errors import ApiError, Conflict
from api.interfaces.next_step import NextStep
from api.stacks.mounts import steps
from api.stacks.mounts.container_paths import (
    ContainerPath,
    MountedData,
    find_enclosing_mount,
    make_container_path,
    map_project_mounts,
    map_spec_mounts,
)
from api.stacks.mounts.neighbours import MayRead, Neighbour, is_second_stack_of_project, map_neighbours
from api.views.stack import FOLDER_LABEL
from consensus.model.mount_source import (
    Separation,
    find_relative_path,
    is_path_source,
    join_sub_paths,
    list_parents,
    paths_overlap,
    spell_path_source,
)
from consensus.model.mounts import BindMount
from consensus.model.namespace import strip_namespace
from consensus.model.volume import COMPOSE_NAME_LABEL, Volume
from consensus.queries.volumes.source_homes import find_machine_node, map_homes
from consensus.store import secondary_indexes
from consensus.store.state import State


class ConditionalRefusal(Struct, frozen=True):
    """A refusal that holds if a volume has files in `old_path`, and none in `new_path`, if that is given."""

    error: ApiError
    volume: Volume
    old_path: str
    new_path: str | None = None


class MountReview:
    """Compares the mounts of a deploy with the recorded homes.

    Args:
        facts: the facts with the resolved mounts, or None if the client has only sent volume names.
        wanted: what the deploy's specs mount, if they are known yet.
        declared: the volumes that the deploy defines.

    Attributes:
        warnings: filled by `list_refusals`.
    """

    def __init__(
        self,
        state: State,
        stack: str,
        facts: ProjectFacts | None,
        may_read: MayRead,
        wanted: Mapping[ContainerPath, MountedData] = {},
        declared: Mapping[str, Volume] = {},
    ) -> None:
        self._state, self._stack, self._may_read, self._declared = state, stack, may_read, declared
        self._knows_sources, self._facts = facts is not None, facts or ProjectFacts(mounts=[])
        specs = list(list_stack_specs(state, stack))
        names = [strip_namespace(mount.name) for spec in specs for mount in spec.all_volume_mounts]
        names += [each.volume for each in (*wanted.values(), *(mount.home for mount in self._facts.mounts)) if each]
        self._volumes = map_homes(state, stack, names)
        self._own_node = find_machine_node(state, self._facts.origins.machine) if self._facts.origins else None
        self._recorded = RecordedHomes(self._volumes, self._facts, self._own_node)
        self._running = map_spec_mounts(specs, self._volumes)
        self._wanted = {**wanted, **map_project_mounts(self._facts.mounts, self._volumes)}
        self._homes = {mount.source: mount.home for mount in self._facts.mounts}
        self.warnings: list[str] = []

    def list_refusals(self) -> Iterator[ApiError]:
        """Yield the refusals. Only the first matters, because its decision may settle the others."""
        yield from self._check_moved_folders()
        yield from self._check_folders_moved_into_mounts()
        yield from self._check_replaced_homes()
        yield from self._check_hidden_homes()
        yield from self._check_returns_to_left_homes()
        yield from self._check_other_projects()
        yield from self._check_new_host_paths()
        self._note_left_homes()
        self._note_other_folders_in_place()

    def _is_running(self, mount: ProjectMount) -> bool:
        path = make_container_path(mount.service, mount.target)
        old, new = self._running.get(path), self._wanted[path]
        return old is not None and (old.address, old.host_path) == (new.address, new.host_path)

    def _is_separate(self, source: str, volume: Volume) -> bool:
        return Separation(self._stack, source) in volume.separations

    def _check_moved_folders(self) -> Iterator[ApiError]:
        """Refuse a folder whose origin has a home that its path, or the other mounts, contradict."""
        origins = self._facts.origins
        for source, home in self._homes.items():
            record = self._recorded.find_record(source)
            if record is not None and (home is None or home.address != record.make_home().address):
                yield Conflict(f"the home of {source} has changed since the mounts were resolved: deploy again")
            if origins is None or home is None or (moved := self._recorded.find_by_origin(source)) is None:
                continue
            if record is not None and self._is_confirmed(record):
                continue
            volume, bind = self._volumes[moved.volume], steps.bind_source(self._stack, source, moved)
            if moved.address != home.address and self._was_moved(source, moved) and _is_written_home(volume):
                problem = (
                    f"{source} is the folder whose data is in {moved.address}, but its path leads to {home.address}"
                )
                is_known = home.volume in self._volumes
                keep = (
                    steps.bind_source(self._stack, source, home)
                    if is_known
                    else steps.separate_source(self._stack, source, volume)
                )
                yield steps.make_refusal(problem, [bind, keep])
            elif record is None and moved.address == home.address and (other := self._find_other_user(source, home)):
                problem = f"{source} was moved, and its data in volume {home.address} overlaps with that of {other}"
                yield steps.make_refusal(problem, [bind, steps.separate_source(self._stack, source, volume)])

    def _was_moved(self, source: str, home: SourceHome) -> bool:
        """Return whether `home` belongs to another path, and not just to a parent that still contains `source`."""
        own = (each for each in self._recorded.records if each.name == home.volume and not each.source.is_former)
        between = ((each, self._facts.find_inner_path(source, each.source.path)) for each in own)
        return not any(inner is not None and each.make_home(inner).address == home.address for each, inner in between)

    def _is_confirmed(self, record: HomeRecord) -> bool:
        """Return whether a user or an earlier deploy has given this home to the very folder that is there now."""
        origins = self._facts.origins
        assert origins is not None
        origin, now = (
            record.source.find_origin(origins.machine),
            origins.describe_place(origins.paths[record.source.path]),
        )
        return record.source.is_chosen or (
            origin is not None and (origin.place.identity, origin.place.rest) == (now.identity, now.rest)
        )

    def _find_other_user(self, source: str, home: SourceHome) -> str | None:
        """Return a source whose home overlaps with `home`, although its folder does not overlap with `source`."""
        paths = {} if self._facts.origins is None else self._facts.origins.paths
        others = (other for other, its in self._homes.items() if its and paths_overlap(its.address, home.address))
        return next((each for each in others if each in paths and not paths_overlap(paths[each], paths[source])), None)

    def _check_replaced_homes(self) -> Iterator[ApiError]:
        """Refuse to change a container path from a written home to a new one."""
        for path, new in (*self._wanted.items(), *self._list_paths_taken_by_new_mounts()):
            old = self._running.get(path)
            if old is None or _shows_same_data(old, new) or self._has_existing_home(old, new):
                continue
            place, volume = f"{path[0]}: {path[1]}", self._volumes.get(old.volume)
            gets_new_home = bool(new.source and new.volume and not new.host_path)
            if volume is None:
                is_data = BindMount(host_path=old.host_path or "/", mount_path="/").may_hold_corruptible_data
                if old.host_path and not old.read_only and is_data and gets_new_home:
                    problem = (
                        f"{place} has the host path {old.host_path}, and {new.source} would replace it with a copy"
                    )
                    create = steps.create_home(self._stack, new.source, SourceHome(new.volume, new.sub_path))
                    keep = steps.ask_person(f"Keep the absolute path {old.host_path} in the mount.")
                    yield steps.make_refusal(problem, [keep, create])
                continue
            is_named = not volume.sources and FOLDER_LABEL not in volume.labels
            is_written = _is_written_home(volume) if volume.sources else not old.read_only
            source = new.source or self._name_source(new) or path[1]
            if (
                is_written
                and volume.is_bound
                and (gets_new_home or not is_named)
                and not self._is_separate(source, volume)
            ):
                problem = (
                    f"{place} has written data in volume {old.address}, and {source} would replace it with other files"
                )
                yield steps.make_refusal(problem, list(self._list_steps_for_replacement(old, new, source)))

    def _list_paths_taken_by_new_mounts(self) -> Iterator[tuple[ContainerPath, MountedData]]:
        """Yield each volume's mount point that is removed, and lies in a new source instead."""
        for path, old in self._running.items():
            if old.volume and (found := find_enclosing_mount(self._wanted, path)) is not None:
                outer, inner = found
                is_new = outer.source.startswith(".") and self._recorded.find_record(outer.source) is None
                yield from [(path, inner)] if is_new else []

    def list_conditional_refusals(self) -> Iterator[ConditionalRefusal]:
        """Yield the refusals that depend on the files in a volume."""
        for path, new in self._wanted.items():
            if not new.source.startswith(".") or not new.volume or self._recorded.find_record(new.source) is not None:
                continue
            covered = find_enclosing_mount(self._running, path)
            old = self._running.get(path) or (None if covered is None else covered[1])
            volume = None if old is None else self._volumes.get(old.volume)
            if old is None or volume is None or volume.type != "local" or volume.node_id is None:
                continue
            if not _is_written_home(volume) or self._is_separate(new.source, volume):
                continue
            problem = f"{path[0]}: {path[1]} has files in volume {old.address}, and {new.source} would hide them"
            bind = steps.bind_source(self._stack, new.source, SourceHome(old.volume, old.sub_path))
            if covered is not None and new.volume not in self._volumes and not new.read_only:
                ways = [bind, steps.separate_source(self._stack, new.source, volume)]
                yield ConditionalRefusal(steps.make_refusal(problem, ways), volume, old.sub_path)
            elif covered is None and find_relative_path(new.address, old.address):
                # The user may have moved the files down into that subfolder, which the volume has not seen.
                ways = [bind, steps.bind_source(self._stack, new.source, SourceHome(new.volume, new.sub_path))]
                yield ConditionalRefusal(steps.make_refusal(problem, ways), volume, old.sub_path, new.sub_path)

    def _check_folders_moved_into_mounts(self) -> Iterator[ApiError]:
        """Refuse a mount into which a written folder was moved that is no longer mounted by itself."""
        if (origins := self._facts.origins) is None:
            return
        moved, sources = MovedPaths(origins), {path: source for source, path in origins.paths.items()}
        for record in self._recorded.records:
            origin, home = record.source.find_origin(origins.machine), record.make_home()
            now = None if origin is None or origin.place.rest else moved.find_by_identity(origin.place)
            if now is None or now in sources or record.source.is_former or not record.source.is_written:
                continue
            for outer, between in ((sources[top], rest) for top, rest in list_parents(now) if top in sources):
                source, around = spell_path_source(join_sub_paths(outer, between)), self._homes.get(outer)
                is_known = self._recorded.find_record(source) is not None or self._is_separate(source, record.volume)
                if not is_known and (around is None or around.volume != home.volume):
                    problem = f"{record.source.path} was moved to {source}, and has its data in volume {home.address}"
                    bind = steps.bind_source(self._stack, source, home)
                    yield steps.make_refusal(problem, [bind, steps.separate_source(self._stack, source, record.volume)])

    def _note_other_folders_in_place(self) -> None:
        """Name the folder of a node that services use, if the project has another one, as after a copy or a clone."""
        paths = {} if self._facts.origins is None else self._facts.origins.paths
        for source, home in self._homes.items():
            volume = None if home is None else self._volumes.get(home.volume)
            if (
                home is None
                or volume is None
                or volume.type != "hostpath"
                or not self._facts.get_source(source).has_files
            ):
                continue
            live_path = join_sub_paths(volume.path or "", home.sub_path)
            is_same = paths.get(source) == live_path and self._own_node in (None, volume.node_id)
            if source in paths and not is_same:
                self.warnings.append(
                    f"{source}: the services use {live_path} on node {volume.node_id} in place, and not"
                    f" {paths[source]}, which is not uploaded. Keep that folder, or see `hivemind help compose-mounts`"
                )

    def _note_left_homes(self) -> None:
        """Name the written data that loses its last mount while a new home begins.

        That is how a renamed folder looks if its service or its target was renamed, too. But so does any removed and
        added mount, which must not be refused.
        """
        kept = {each.address for each in self._wanted.values() if each.volume}
        added = {
            path: new.source
            for path, new in self._wanted.items()
            if new.source and new.volume and new.volume not in self._volumes and not new.host_path
        }
        for (service, target), old in self._running.items() if added else ():
            volume = self._volumes.get(old.volume)
            if volume is None or not _is_written_home(volume) or (service, target) in self._wanted:
                continue
            if not any(find_relative_path(old.address, each) is not None for each in kept):
                source = added[max(added, key=lambda path: (path[1] == target, path[0] == service))]
                bind = steps.bind_source(self._stack, source, SourceHome(old.volume, old.sub_path))
                self.warnings.append(
                    f"{source} starts with your local files. What {service} has written to {target} stays in volume"
                    f" {old.address}. If that folder was only renamed, run `hivemind {shlex.join(bind.command or ())}`,"
                    " and deploy again"
                )

    def _name_source(self, data: MountedData) -> str:
        """Return the source of a named volume or a host path."""
        name = self._declared[data.volume].labels.get(COMPOSE_NAME_LABEL) if data.volume in self._declared else None
        return to_named_source(self._stack, name) if name and self._knows_sources else data.volume or data.host_path

    def _has_existing_home(self, old: MountedData, new: MountedData) -> bool:
        """Return whether the new mount has a home of its own already, or the project cannot use the old one."""
        if not new.source:
            volume = self._volumes.get(new.volume)
            return volume is not None and (volume.type != "local" or volume.node_id is not None)
        if self._recorded.find_record(new.source) is not None:
            return True
        if new.host_path and any(paths_overlap(new.host_path, path) for path in self._recorded.moved_in_place):
            return True
        moved = self._recorded.find_by_origin(new.source)
        is_followed = moved is not None and moved.address == new.address and self._was_moved(new.source, moved)
        # The old home was made for a missing path, which is a file now.
        own = (each for each in self._recorded.records if each.source.path == new.source and not each.source.is_former)
        return is_followed or any(each.make_home().address == old.address for each in own)

    def _list_steps_for_replacement(self, old: MountedData, new: MountedData, source: str) -> Iterator[NextStep]:
        is_needed = any(each.address == old.address and each.source != source for each in self._wanted.values())
        is_named = not is_path_source(source) and new.volume in self._declared
        is_other_shape = self._facts.get_source(source).kind == "file" and not old.sub_path
        # If the user has moved that folder, its volume leads nowhere.
        is_own_folder = bool(old.host_path) and self._volumes[old.volume].node_id == self._own_node
        if not self._knows_sources:
            yield steps.ask_person("Restore the mount, or deploy with version 0.9.0 or later of the command line.")
        elif is_needed or is_own_folder or is_other_shape or not (new.source or (is_named and not old.sub_path)):
            yield steps.ask_person("Restore the mount as it was.")
        else:
            yield steps.bind_source(self._stack, source, SourceHome(old.volume, old.sub_path))
        yield steps.separate_source(self._stack, source, self._volumes[old.volume])

    def _check_hidden_homes(self) -> Iterator[ApiError]:
        """Refuse a mount that would show old files where a path inside it has its own home."""
        written = {mount.source for mount in self._facts.mounts if not mount.read_only}
        inner = {
            each.source.path: (each.make_home(), each.source.is_written)
            for each in self._recorded.records
            if not each.source.is_former and not self._recorded.has_moved(each)
        }
        inner |= {
            source: (home, source in written or inner.get(source, (home, False))[1])
            for source, home in self._homes.items()
            if home is not None and not home.on_all_nodes
        }
        real_paths = {} if self._facts.origins is None else self._facts.origins.paths
        by_path: dict[str, list[ProjectMount]] = {}
        by_real_path: dict[str, list[ProjectMount]] = {}
        for mount in self._facts.mounts:
            by_path.setdefault(self._facts.make_absolute(mount.source), []).append(mount)
            by_real_path.setdefault(real_paths.get(mount.source, ""), []).append(mount)

        def list_outer_mounts(source: str) -> Iterator[tuple[ProjectMount, str | None]]:
            """Yield the mounts around a source, each with the path between. Real paths see through links."""
            if source in real_paths:
                for path, between in list_parents(real_paths[source]):
                    yield from ((each, between) for each in by_real_path.get(path, ()))
                return
            for path, _ in list_parents(self._facts.make_absolute(source)):
                yield from ((each, self._facts.find_inner_path(source, each.source)) for each in by_path.get(path, ()))

        for source, (home, is_written) in inner.items():
            for mount, between in list_outer_mounts(source) if home.volume in self._volumes else ():
                if between and (is_written or mount.source in written):
                    yield from self._check_hidden_home(mount, source, home, between)

    def _check_hidden_home(
        self, mount: ProjectMount, source: str, home: SourceHome, between: str
    ) -> Iterator[ApiError]:
        volume, target = self._volumes[home.volume], posixpath.join(mount.target, between)
        if self._is_separate(mount.source, volume) or self._is_shown(mount, target, home):
            return
        record = self._recorded.find_record(source)
        is_new = volume.sources is not None if record is None else record.source.is_chosen
        if self._is_running(mount) and not is_new and not _has_inner_mount(self._running, mount, target):
            return  # The split exists already, and has an alert.
        outer = self._wanted[make_container_path(mount.service, mount.target)]
        if source not in self._homes and outer.volume and find_relative_path(home.address, outer.address) is not None:
            return  # The source was a link to files that the mount shows.
        problem = (
            f"{mount.service}: {mount.source} contains {source}, whose data is in volume {home.address}, so {target}"
            " would show other files"
        )
        add = steps.add_mount(mount.service, f"{source}:{target}{':ro' * mount.read_only}")
        yield steps.make_refusal(problem, [add, steps.separate_source(self._stack, mount.source, volume)])

    def _is_shown(self, mount: ProjectMount, target: str, home: SourceHome) -> bool:
        """Return whether `target` has the data of `home`, or belongs to another mount, which is checked by itself."""
        if _has_inner_mount(self._wanted, mount, target):
            return True
        service, top = make_container_path(mount.service, mount.target)
        _, path = make_container_path(service, target)
        outer = self._wanted[service, top]
        between, volume = find_relative_path(path, top) or "", self._volumes[home.volume]
        if volume.type == "hostpath" and outer.host_path:
            return join_sub_paths(outer.host_path, between) == join_sub_paths(volume.path or "", home.sub_path)
        return bool(outer.volume) and join_sub_paths(outer.address, between) == home.address

    def _check_returns_to_left_homes(self) -> Iterator[ApiError]:
        """Refuse a home that a user has left for a folder around it, since that folder may have newer files."""
        in_use = {each.volume for each in self._running.values()}
        for source in self._homes:
            record = self._recorded.find_record(source)
            if record is None or record.source.is_chosen or record.name in in_use:
                continue
            for outer in (each.source for each in record.volume.separations if each.stack == self._stack):
                between = self._facts.find_inner_path(source, outer) if is_path_source(outer) else None
                if between and (around := self._recorded.find_record(outer)) and around.name != record.name:
                    old, new = record.make_home(), around.make_home(between)
                    problem = (
                        f"{source} has data in {new.address}, as a part of {outer}, and from before in {old.address}"
                    )
                    yield steps.make_refusal(
                        problem, [steps.bind_source(self._stack, source, each) for each in (new, old)]
                    )

    def _check_other_projects(self) -> Iterator[ApiError]:
        """Refuse a new home for a folder whose data lives in another project's stack."""
        for source, neighbours in map_neighbours(self._state, self._stack, self._facts, self._may_read).items():
            home = self._homes.get(source)
            if home is not None and not home.on_all_nodes and self._has_data(source, home):
                continue
            is_running = all(self._is_running(each) for each in self._facts.mounts if each.source == source)
            if is_second_stack_of_project(neighbours):
                first = next(each for each in neighbours if each.relation == "same")
                if not is_running and first.volume is not None and first.record.is_written:
                    self.warnings.append(
                        f"{source}: stack {self._stack} gets its own data, and not that of {_describe(first)}"
                    )
                continue
            for neighbour in sorted(neighbours, key=lambda each: (each.relation != "renamed", each.record.is_former)):
                yield from self._check_neighbour(source, home, neighbour, is_running=is_running)

    def _has_data(self, source: str, home: SourceHome) -> bool:
        volume = self._volumes.get(home.volume)
        return volume is not None and (volume.is_bound or self._recorded.find_record(source) is not None)

    def _check_neighbour(
        self, source: str, home: SourceHome | None, neighbour: Neighbour, *, is_running: bool
    ) -> Iterator[ApiError]:
        volume, is_in_place = neighbour.volume, home is not None and bool(home.host_path)
        if volume is None or volume.type == "folder":
            advice = "deploy that stack again to share the folder" if is_in_place else "it will not see what is written"
            self.warnings.append(f"{source}: stack {neighbour.stack} has a copy of {neighbour.record.path}: {advice}")
            return
        if is_in_place and not neighbour.has_own_data:
            return
        problem = f"the data of {source} belongs to {_describe(neighbour)}"
        ways = [steps.separate_source(self._stack, source, volume)]
        if neighbour.relation == "renamed":
            problem += ", which was named after this project's folder"
            ways.insert(0, steps.keep_stack_name(neighbour.stack))
        elif not neighbour.has_own_data:
            ways.insert(0, steps.ask_person("To share the folder, deploy as a user who may mount host paths."))
        elif self._own_node is not None and neighbour.has_moved:
            text = (
                f"To share the folder, first deploy stack {neighbour.stack} again, so that it finds the moved folder."
            )
            ways.insert(0, steps.ask_person(text))
        elif self._own_node is not None:
            ways.insert(0, steps.share_volume(volume))
        else:
            ways.insert(
                0,
                steps.ask_person(f"To share the folder, add this project to stack {neighbour.stack}, with `include:`."),
            )
        if is_running:
            self.warnings.append(
                f"{problem}, and this stack has only a copy of the folder; see `hivemind help compose-mounts`"
            )
        else:
            yield steps.make_refusal(f"{problem}, and stack {self._stack} would get a separate copy", ways)

    def _check_new_host_paths(self) -> Iterator[ApiError]:
        """Refuse a host path that is only the old copy of a project folder, whose data lives in a volume."""
        old = {each.host_path for each in self._running.values()}
        paths = sorted({each.host_path for each in self._wanted.values() if each.host_path and not each.volume} - old)
        for volume, top in self._list_copied_node_folders() if paths else ():
            owner = f"volume {strip_namespace(volume.name)} of stack {volume.namespace}"
            for path in (each for each in paths if not self._is_separate(each, volume)):
                if find_relative_path(path, top) is not None:
                    ways = [steps.share_volume(volume), steps.separate_source(self._stack, path, volume)]
                    yield steps.make_refusal(
                        f"the host path {path} has only old files, since its data is in {owner}", ways
                    )
                elif find_relative_path(top, path) is not None and path != "/":
                    self.warnings.append(
                        f"the host path {path} has only an old copy of {top}, whose data is in {owner}"
                    )

    def _list_copied_node_folders(self) -> Iterator[tuple[Volume, str]]:
        """Yield each volume with written data of a folder on a node, and that folder."""
        for machine in sorted({node.machine for node in self._state.nodes.values() if node.machine}):
            for volume in map(
                self._state.volumes.__getitem__, self._state.find(secondary_indexes.VOLUMES_BY_ORIGIN_MACHINE, machine)
            ):
                records = (each for each in volume.sources or () if each.is_written and not each.is_former)
                origins = filter(None, (each.find_origin(machine) for each in records))
                if volume.type == "local" and self._may_read(volume.namespace):
                    yield from ((volume, each.place.path) for each in origins)


def _has_inner_mount(mounts: Mapping[ContainerPath, MountedData], outer: ProjectMount, target: str) -> bool:
    """Return whether a path within the target of `outer` belongs to another mount of its service."""
    service, top = make_container_path(outer.service, outer.target)
    paths = (path for path, _ in list_parents(make_container_path(service, target)[1]))
    return any((service, path) in mounts for path in paths if find_relative_path(path, top))


def _is_written_home(volume: Volume) -> bool:
    """Return whether containers could write to a home. Those of other stacks can, if it is a folder of a node."""
    return any(each.is_written or volume.type == "hostpath" for each in volume.sources or ())


def _shows_same_data(old: MountedData, new: MountedData) -> bool:
    """Return whether a container path keeps its data, or a folder inside or around it."""
    if old.host_path and new.host_path:
        return paths_overlap(old.host_path, new.host_path)
    return bool(old.volume and new.volume) and paths_overlap(old.address, new.address)


def _describe(neighbour: Neighbour) -> str:
    assert neighbour.volume is not None
    return f"volume {strip_namespace(neighbour.volume.name)} of stack {neighbour.stack}"
