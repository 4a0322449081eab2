"""Applies the commands that record which sources have their homes in a stack's volumes."""

from collections.abc import Iterable

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import BindSource, RecordSources, SeparateSource
from consensus.log.entry import CommandId
from consensus.model.mount_source import MountSource, Separation, SourceOrigin, find_relative_path, is_path_source
from consensus.model.namespace import strip_namespace
from consensus.model.stack_backup_contents import StackContents
from consensus.model.volume import Volume
from consensus.outcomes import AnyOutcome, Done, conflict, not_found
from consensus.queries.mount_sources.source_homes import map_homes
from consensus.store.state import State

_KEPT_ORIGINS = 4
"""The number of origins that a source keeps besides those on nodes. Each CI job may be a new machine."""
_KEPT_FORMER_SOURCES = 50


def record(draft: Draft, command: RecordSources) -> AnyOutcome:
    volumes = map_homes(draft.state, command.stack, command.sources)
    given = {
        name: sources
        for name, sources in command.sources.items()
        if name in volumes and not (command.is_derived and volumes[name].sources is not None)
    }
    _merge_sources(draft, volumes, given)
    if (row := draft.state.stack_states.get(command.stack)) is not None and command.embedded is not None:
        known, node_machines = {each.path: each for each in row.embedded_sources}, _list_node_machines(draft.state)
        embedded = tuple(_update_source(known.get(each.path, each), each, node_machines) for each in command.embedded)
        if embedded != row.embedded_sources:
            draft.put(replace(row, embedded_sources=embedded))
    return Done()


def changes_records(state: State, command: RecordSources) -> bool:
    """Return whether the command has an effect, if the deploy that it belongs to creates what is missing."""
    draft = Draft(state, index=0, time_s=0.0, command_id=CommandId("preview", 0))
    record(draft, command)
    is_new = command.sources.keys() - map_homes(state, command.stack, command.sources).keys() or (
        command.embedded and command.stack not in state.stack_states
    )
    return (
        bool(is_new) or draft.state.volumes is not state.volumes or draft.state.stack_states is not state.stack_states
    )


def _list_node_machines(state: State) -> set[str]:
    return {node.machine for node in state.nodes.values()}


def bind(draft: Draft, command: BindSource) -> AnyOutcome:
    volume = draft.state.volumes.get(command.name)
    if volume is None:
        return not_found("volume", command.name)
    name = strip_namespace(volume.name)
    if volume.is_read_only or volume.type == "ephemeral":
        return conflict(f"volume {name!r} cannot keep written data")
    if volume.sources == ():
        # Older versions of the project must still reach a named volume by its key.
        draft.put(replace(volume, sources=(MountSource(path=name, is_written=True),)))
    source = MountSource(path=command.source, sub_path=command.sub_path, is_written=True, is_chosen=True)
    _merge_sources(draft, map_homes(draft.state, volume.namespace, [name]), {name: (source,)})
    volume = draft.state.volumes[command.name]
    others = (each for each in volume.separations if (each.stack, each.source) != (volume.namespace, command.source))
    draft.put(replace(volume, separations=tuple(others)))
    return Done()


def separate(draft: Draft, command: SeparateSource) -> AnyOutcome:
    volume = draft.state.volumes.get(command.name)
    if volume is None:
        return not_found("volume", command.name)
    separation = command.separation
    # This revokes a binding that no deploy has used yet.
    sources = volume.sources and tuple(
        replace(each, is_former=True, is_chosen=False)
        if each.is_chosen and Separation(volume.namespace, each.path) == separation
        else each
        for each in volume.sources
    )
    draft.put(replace(volume, sources=sources, separations=tuple(dict.fromkeys((*volume.separations, separation)))))
    return Done()


def restore_sources(draft: Draft, contents: StackContents) -> None:
    """Give the volumes that a restore has created the sources of their backup."""
    for name, volume in map_homes(draft.state, contents.namespace, contents.volumes).items():
        saved = contents.volumes.get(name)
        if volume.sources is None and saved is not None and saved.sources is not None:
            draft.put(replace(volume, sources=saved.sources, separations=saved.separations))


def _merge_sources(draft: Draft, volumes: dict[str, Volume], given: dict[str, tuple[MountSource, ...]]) -> None:
    """Make `given` the current sources of their volumes. What they replace becomes a former source."""
    homes = {each.path: name for name, sources in given.items() for each in sources}
    node_machines = _list_node_machines(draft.state)
    for name, volume in volumes.items():
        if name not in given and not volume.sources:
            continue
        known = {each.path: each for each in volume.sources or ()}
        renamed = list(_list_renamed_paths(known, given.get(name, ())))
        for path, each in known.items():
            is_renamed = path not in homes and any(find_relative_path(path, old) is not None for old in renamed)
            if is_renamed or homes.get(path, name) != name:
                known[path] = replace(each, is_former=True, is_chosen=False)
        for new in given.get(name, ()):
            old = known.pop(new.path, None)
            known[new.path] = new if old is None else _update_source(old, new, node_machines)
        forgotten = [path for path, each in known.items() if each.is_former][:-_KEPT_FORMER_SOURCES]
        sources = tuple(each for path, each in known.items() if path not in forgotten)
        if sources != volume.sources:
            draft.put(replace(volume, sources=sources))


def _list_renamed_paths(known: dict[str, MountSource], given: Iterable[MountSource]) -> Iterable[str]:
    """Yield the recorded paths whose home a source gets that did not have it before.

    An absolute path is only a second spelling of a folder on a node, so it renames nothing.
    """
    for new in given:
        old = known.get(new.path)
        if new.path.startswith(".") and (old is None or old.is_former or old.sub_path != new.sub_path):
            yield from (path for path, each in known.items() if each.sub_path == new.sub_path and is_path_source(path))


def _update_source(old: MountSource, new: MountSource, node_machines: set[str]) -> MountSource:
    is_same_home = old.sub_path == new.sub_path
    origins: dict[str, SourceOrigin] = {each.machine: each for each in old.origins if is_same_home}
    for each in new.origins:
        earlier = origins.pop(each.machine, each)
        origins[each.machine] = replace(each, names_stack=each.names_stack or earlier.names_stack)
    forgotten = [machine for machine in origins if machine not in node_machines][:-_KEPT_ORIGINS]
    kept = tuple(each for machine, each in origins.items() if machine not in forgotten)
    former_homes = tuple(dict.fromkeys((*(old.former_homes if is_same_home else ()), *new.former_homes)))
    return replace(
        new,
        is_written=new.is_written or old.is_written,
        origins=kept,
        samples=new.samples or old.samples,
        former_homes=former_homes[-_KEPT_FORMER_SOURCES:],
    )
