"""Resolves a compose volume's `name:` to the existing cluster volume, even if its key has changed. Pure.

A cluster volume is named after the key that it had in the file when it was created. Its `name:`, which defaults to the
name that docker compose would choose, is stored as a label. Volumes that earlier releases created lack this label.
"""

import hashlib
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote
from api.formats.compose.model import ComposeProject, ComposeVolume
from api.views.stack import LABEL
from consensus.model.clone import Clone
from consensus.model.mount_source import is_path_source
from consensus.model.namespace import strip_namespace
from consensus.model.volume import COMPOSE_NAME_LABEL, Volume
from consensus.queries.mount_sources.source_homes import map_homes
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label


def resolve_cluster_volume_names(
    state: State, project: ComposeProject, stack: str
) -> tuple[ComposeProject, list[DeployNote]]:
    """Return the project with its non-external volume keys replaced by cluster volume names, and any warnings."""
    project = _resolve_external_names(state, project, stack)
    homes = {mount.home.volume for mount in project.mounts or () if mount.home is not None}
    own_volumes = {
        key: each or ComposeVolume()
        for key, each in project.volumes.items()
        if not (each and each.external) and key not in homes
    }
    named = {key: replace(each, name=each.name or f"{stack}_{key}") for key, each in own_volumes.items()}
    if not named:
        return project, []
    existing = map_homes(state, stack, (*homes, *map(str.lower, named)))
    # Clients before 0.9.0 do not say which keys stand for folders, so their names are accepted.
    foreign = set() if project.mounts is None else _list_folder_volumes(existing, homes)
    labelled, keys, notes = dict[str, str](), dict[str, str](), []
    for key, declared in named.items():
        name, own = str(declared.name), key.lower()
        if name not in labelled:
            found = _find_bound_volume(existing, stack, name) or next(
                (each for each in _list_existing_volumes(state, stack, name, own) if each not in foreign), None
            )
            renamed = _list_rename_candidates(state, project, stack, key) if own_volumes[key].name else iter(())
            if found is None and (found := next((each for each in renamed if each not in foreign), None)):
                text = f"is volume {found}, which its services have mounted there until now"
                notes.append(DeployNote(f"volumes.{key}", text))
            is_taken = own in existing or own in labelled.values()
            labelled[name] = found or (f"{own}-{hashlib.sha256(name.encode()).hexdigest()[:8]}" if is_taken else own)
            if found is None and (mounted := next(_list_volumes_at_same_path(state, project, stack, key), None)):
                service, old = mounted
                text = f"is the new, empty volume {labelled[name]}; volume {old}, which {service} has there now, stays"
                notes.append(DeployNote(f"volumes.{key}", text))
        keys[key] = labelled[name]
    volumes = {key: each for key, each in project.volumes.items() if key not in keys}
    for key, declared in named.items():
        if keys[key] in map(str.lower, project.volumes.keys() - keys.keys() - homes) and not _has_default_compose_name(
            declared, keys[key], stack
        ):
            message = f"is volume {keys[key]}, and another volume of the file has that key: give that one another key"
            notes.append(DeployNote(f"volumes.{key}", message, refused=True))
        volumes.setdefault(keys[key], replace(declared, labels={**declared.labels, COMPOSE_NAME_LABEL: declared.name}))
    services = {name: _rename_mounted_volumes(service, keys) for name, service in project.services.items()}
    return replace(project, volumes=volumes, services=services), notes


def _resolve_external_names(state: State, project: ComposeProject, stack: str) -> ComposeProject:
    """Point each external volume that does not exist under its `name:` to the volume that is labelled with it."""
    volumes = dict(project.volumes)
    for key, declared in project.volumes.items():
        if (
            declared
            and declared.external
            and _find_volume(state, stack, (name := declared.name or key).lower()) is None
        ):
            volumes[key] = replace(declared, name=next(_list_labelled_volumes(state, stack, name), declared.name))
    return replace(project, volumes=volumes)


def _has_default_compose_name(declared: ComposeVolume, key: str, stack: str) -> bool:
    """Return whether `name:` equals docker compose's default name for the volume `key`."""
    return str(declared.name).lower() == f"{stack}_{key}"


def _find_volume(state: State, stack: str, name: str) -> Volume | None:
    return state.volumes.get(find_row_key(make_namespace_lookup(state, "volumes"), stack, name) or "")


def to_named_source(stack: str, name: str) -> str:
    """Return the source that stands for the named volume `name:`, which is its key unless the file sets a name."""
    return name.removeprefix(f"{stack}_").lower()


def _list_folder_volumes(existing: Mapping[str, Volume], homes: Collection[str]) -> set[str]:
    """Return the volumes that have only ever been the homes of paths, whose data a named volume never gets."""
    return {
        name
        for name, volume in existing.items()
        if (volume.sources or name in homes) and all(is_path_source(each.path) for each in volume.sources or ())
    } | (set(homes) - existing.keys())


def _find_bound_volume(existing: Mapping[str, Volume], stack: str, name: str) -> str | None:
    """Return the volume to which a user has bound the named volume `name`."""
    source = to_named_source(stack, name)
    sources = ((key, each) for key, volume in existing.items() for each in volume.sources or ())
    return next((key for key, each in sources if each.path == source and not each.is_former), None)


def _list_labelled_volumes(state: State, stack: str, name: str) -> Iterator[str]:
    """Yield the volumes labelled with `name`. A cloned volume inherits its original's label, which is ignored."""
    labelled: list[Volume] = list_rows_by_label(state, "volumes", stack, COMPOSE_NAME_LABEL, name)
    yield from (strip_namespace(volume.name) for volume in labelled if volume.cloned_from is None)


def _list_existing_volumes(state: State, stack: str, name: str, key: str) -> Iterator[str]:
    """Yield the volumes labelled with `name`, and then the unlabelled volumes that match `key` or `name`."""
    yield from _list_labelled_volumes(state, stack, name)
    if (clone := state.clones.get(stack)) is not None and name.startswith(f"{stack}_"):
        yield from _list_copied_volumes(state, clone, name.removeprefix(f"{stack}_"))
    for each in [key, to_named_source(stack, name)] if name.startswith(f"{stack}_") else [key]:
        found = _find_volume(state, stack, each)
        if found is not None and (COMPOSE_NAME_LABEL not in found.labels or found.cloned_from is not None):
            yield each
    # A volume that no deploy has created, such as a formerly external one, is named after no key.
    if (found := _find_volume(state, stack, name.lower())) is not None and LABEL not in found.labels:
        yield name.lower()


def _list_copied_volumes(state: State, clone: Clone, key: str) -> Iterator[str]:
    """Yield the volumes that a clone has copied for `key`. Their labels have the default name in the original stack."""
    yield from _list_labelled_volumes(state, clone.namespace, f"{clone.source}_{key}")
    # A clone of a clone has the labels of the first stack, which may no longer be known.
    volume = _find_volume(state, clone.namespace, key.lower())
    if volume is not None and volume.name in clone.copied.get("volumes", ()):
        yield key.lower()


def _list_rename_candidates(state: State, project: ComposeProject, stack: str, key: str) -> Iterator[str]:
    """Yield the volumes whose key may have been renamed to `key`.

    These are unlabelled volumes that the file no longer declares, and that apps currently mount where the file mounts
    `key`.
    """
    declared = set(map(str.lower, project.volumes))
    for _, name in _list_volumes_at_same_path(state, project, stack, key):
        volume = _find_volume(state, stack, name)
        labels = {} if volume is None or volume.cloned_from is not None else volume.labels
        if name not in declared and COMPOSE_NAME_LABEL not in labels and labels.get(LABEL) == stack:
            yield name


def _list_volumes_at_same_path(
    state: State, project: ComposeProject, stack: str, key: str
) -> Iterator[tuple[str, str]]:
    """Yield (service, volume) for each volume that an app currently mounts where the file mounts `key`."""
    for service_name, service in project.services.items():
        paths = {
            str(mount.get("target")).rstrip("/")
            for mount in _list_named_volume_mounts(service)
            if mount["source"] == key
        }
        app = state.apps.get(find_row_key(make_namespace_lookup(state, "apps"), stack, service_name.lower()) or "")
        mounts = () if app is None else app.spec.volumes
        yield from (
            (service_name, strip_namespace(each.name)) for each in mounts if each.mount_path.rstrip("/") in paths
        )


def _list_named_volume_mounts(service: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return a service's mounts of named volumes. Malformed mounts are skipped here and rejected later."""
    mounts = service.get("volumes")
    dicts = (each for each in (mounts if isinstance(mounts, list) else ()) if isinstance(each, dict))
    return [each for each in dicts if each.get("type", "volume") == "volume" and isinstance(each.get("source"), str)]


def _rename_mounted_volumes(service: dict[str, Any], keys: Mapping[str, str]) -> dict[str, Any]:
    renamed = {
        id(each): {**each, "source": keys[each["source"]]}
        for each in _list_named_volume_mounts(service)
        if each["source"] in keys
    }
    return {**service, "volumes": [renamed.get(id(each), each) for each in service["volumes"]]} if renamed else service
