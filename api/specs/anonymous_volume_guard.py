"""Refuses an update of an app that mounts a volume or a host path over the files of an anonymous volume.

Stack deploys have their own check in `api.stacks.mounts`, which can also bind the new mount's source to the old data.
"""

from collections.abc import Iterator

from msgspec import Struct

from api.dispatch.call import Call
from api.interfaces.next_step import NextStep
from api.specs.volume_contents import VolumePath, would_hide_files
from api.views import mount_steps
from consensus.model.anonymous_volume import AnonymousMount, map_containers_by_name
from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.mount_source import Separation, list_parents, spell_path_source
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.side_container import SideContainer
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.store.anonymous_volumes import list_inherited_mounts
from consensus.store.state import State
from runtime.volumes.results import VolumeUnreachable

_MAX_PROBLEMS = 20
"""Limits a refusal's length, and its requests to nodes. The next attempt names the remaining volumes."""


class _Replacement(Struct, frozen=True):
    """A new mount at the path of an anonymous volume.

    Attributes:
        source: the new volume's name, or the host path.
        existing: the new mount's place, if its volume has been used before.
    """

    old: AnonymousMount
    source: str
    existing: VolumePath | None = None


async def reject_hidden_anonymous_data(call: Call, key: str, spec: AppSpec) -> None:
    """Raise DecisionNeeded if updating the app `key` to `spec` would start a replica without its files."""
    state = call.state
    is_of_stack_deploy = call.allows_old_copies and STACK_LABEL in spec.labels
    app = state.apps.get(key)
    if app is None or is_of_stack_deploy or call.is_recovery or not call.reach.holds(app.spec.namespace):
        return
    problems: list[tuple[str, list[NextStep]]] = []
    for each in _list_replacements(state, app, spec):
        volume = state.volumes[each.old.volume]
        if volume.node_id is None or Separation(volume.namespace, each.source) in volume.separations:
            continue
        try:
            if not await would_hide_files(call, VolumePath(volume), each.existing):
                continue
            finding = "has files"
        except VolumeUnreachable:
            finding = "may have files (a node does not respond)"
        name, container = strip_namespace(volume.name), each.old.container or strip_namespace(key)
        problem = f"{container}: {each.old.path} {finding} in the anonymous volume {name}"
        keep = mount_steps.ask_person(f"To keep the data, mount that volume instead: {name}:{each.old.path}")
        ways = mount_steps.mark_alternatives([keep, mount_steps.separate_source(volume.namespace, each.source, volume)])
        problems.append((f"{problem}, and {each.source} would hide them", ways))
        if len(problems) == _MAX_PROBLEMS:
            break
    if problems:
        raise mount_steps.make_combined_refusal(problems)


def _list_replacements(state: State, app: App, spec: AppSpec) -> Iterator[_Replacement]:
    """Yield each replica's anonymous volumes at whose paths `spec` mounts something else that stores data."""
    if not (inherited := set(list_inherited_mounts(state, app.name, app.spec))):
        return
    containers, before = map_containers_by_name(spec), map_containers_by_name(app.spec)
    for slot_key, slot in state.app_volumes[app.name].slots.items():
        for old in (each for each in slot.used if each in inherited and each.container in containers):
            container = containers[old.container]
            places = {old.path, *_list_new_parents(before.get(old.container), container, old.path)}
            for bind in (each for each in container.binds if normalize_path(each.mount_path) in places):
                yield _Replacement(old, spell_path_source(bind.host_path))
            for mount in (each for each in container.volumes if normalize_path(each.mount_path) in places):
                name = strip_namespace(
                    (mount.resolve_for_replica(int(slot_key)) if slot_key.isdecimal() else mount).name
                )
                volume = find_row_by_name(state, "volumes", app.spec.namespace, name)
                if volume is None or (volume.type == "local" and volume.node_id is None):
                    yield _Replacement(old, name)
                # As in a stack, a network file system or a node's folder that has a volume counts as existing data.
                elif volume.type == "local" and volume.name != old.volume:
                    yield _Replacement(old, name, VolumePath(volume, mount.sub_path or ""))


def _list_new_parents(old: AppSpec | SideContainer | None, new: AppSpec | SideContainer, path: str) -> set[str]:
    """Return the parents of `path` that had no mount, if its anonymous mount is removed. A mount there hides it."""
    if old is None or path not in map(normalize_path, old.anonymous_volumes):
        return set()
    if path in map(normalize_path, new.anonymous_volumes):
        return set()
    mounted = {normalize_path(each.mount_path) for each in old.binds}
    mounted |= {normalize_path(each.mount_path) for each in old.volumes}
    return {top for top, _ in list_parents(path)} - mounted
