"""Collects a namespace's objects for a recovery point (a stack backup). Pure: `contents` adds the secrets."""

from collections.abc import Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from consensus.apply.name_resolution import to_user_facing_spec
from consensus.log.feature_levels import PAUSES
from consensus.model.anonymous_volume import SlotVolumes
from consensus.model.app_spec import HOOK_LABEL
from consensus.model.cluster_image import ClusterImage
from consensus.model.image_pin import iter_pinned_images
from consensus.model.namespace import strip_namespace
from consensus.model.service import Service
from consensus.model.stack_backup_contents import StackContents
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.queries.backups.restores import is_completed_standalone_app
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.queries.deploys.git_stacks import find_git_source_to_save
from consensus.queries.stacks.pauses import list_paused_services
from consensus.store.state import State
from consensus.store.tables import list_keys


def map_namespace_rows(state: State, table: str, namespace: str) -> dict[str, Any]:
    """Return a namespace's rows in `table`, keyed by unqualified name."""
    return {strip_namespace(key): getattr(state, table)[key] for key in list_keys(state, table, namespace)}


def collect_namespace_objects(state: State, namespace: str, objects: ReplacedObjects | None = None) -> StackContents:
    """Return a namespace's contents without confidential fields. If given, `objects` override the live objects."""
    objects = objects or ReplacedObjects()
    apps, jobs = (
        {
            name: row
            for name, row in map_namespace_rows(state, table, namespace).items()
            if HOOK_LABEL not in row.spec.labels
        }
        for table in ("apps", "jobs")
    )
    contents = StackContents(
        namespace=namespace,
        tenant=state.tenant_by_namespace.get(namespace, ""),
        apps=_apply_overrides(
            {name: to_user_facing_spec(state, app.spec, pins=True) for name, app in apps.items()}, objects.apps
        ),
        jobs=_apply_overrides({name: to_user_facing_spec(state, job.spec) for name, job in jobs.items()}, objects.jobs),
        policies=_apply_overrides(map_namespace_rows(state, "network_policies", namespace), objects.policies),
    )
    keys = {name: app.name for name, app in apps.items() if name in contents.apps}
    mounted = {mount.name for spec in contents.workloads for mount in spec.all_volume_mounts}
    volumes = {
        name: replace(row, created_index=0)  # A log index means nothing in another cluster.
        for name, row in map_namespace_rows(state, "volumes", namespace).items()
        if not row.snapshot and (row.type != "folder" or name in mounted)
    }
    policies = _select_rows_by_name(state.volume_policies, {name: row.name for name, row in volumes.items()})
    contents = replace(
        contents,
        volumes={name: replace(row, name=name, access=None, cloned_from=None) for name, row in volumes.items()},
        volume_policies={name: replace(row, volume=name) for name, row in policies.items()},
        services=dict(list_services(state, namespace)),
        anonymous_volumes={
            name: {key: _strip_namespace_from_volumes(slot) for key, slot in row.slots.items()}
            for name, row in _select_rows_by_name(state.app_volumes, keys).items()
        },
        databases={
            name: replace(row.data, volume=strip_namespace(row.data.volume))
            for name, row in _select_rows_by_name(state.databases, keys).items()
            if row.data is not None
        },
        stopped={name: row.replicas for name, row in _select_rows_by_name(state.stopped_apps, keys).items()},
        finished=tuple(name for name in keys if is_completed_standalone_app(state, apps[name].spec)),
        paused=tuple(name for name, job in jobs.items() if job.is_paused),
        pauses=tuple(list_paused_services(state, namespace)) if state.feature_level >= PAUSES else None,
        confined=tuple(name for name, row in (apps | jobs).items() if row.confined),
        guarded=tuple(name for name, row in volumes.items() if row.is_guarded),
        pages={name: apps[name].pages for name in keys if apps[name].pages},
        backup_settings=get_stack_backup_state(state, namespace).settings,
        omitted=list_omitted_objects(state, namespace),
        git=find_git_source_to_save(state, namespace),
    )
    return replace(contents, images=tuple(_list_used_cluster_images(state, contents)))


def list_omitted_objects(state: State, namespace: str) -> tuple[str, ...]:
    """List the objects that a recovery point omits: pipelines and backup schedules.

    They act outside the cluster on behalf of their owner, and so belong to the cluster's own state.
    """
    nouns = {"pipelines": "pipeline", "backup_schedules": "backup schedule"}
    return tuple(
        f"{noun} {strip_namespace(key)}" for table, noun in nouns.items() for key in list_keys(state, table, namespace)
    )


def _select_rows_by_name[T](rows: Mapping[str, T], keys: Mapping[str, str]) -> dict[str, T]:
    return {name: rows[key] for name, key in keys.items() if key in rows}


def _apply_overrides[T](present: Mapping[str, T], other: Mapping[str, T | None]) -> dict[str, T]:
    return {name: row for name, row in {**present, **other}.items() if row is not None}


def _strip_namespace_from_volumes(slot: SlotVolumes) -> SlotVolumes:
    used, unused = (
        tuple(replace(each, volume=strip_namespace(each.volume)) for each in of) for of in (slot.used, slot.unused)
    )
    return replace(slot, used=used, unused=unused)


def list_services(state: State, namespace: str) -> Iterator[tuple[str, Service]]:
    for name, row in map_namespace_rows(state, "services", namespace).items():
        weights = {strip_namespace(app): weight for app, weight in row.weights.items()}
        saved = replace(row, name=name, created_at_s=0.0, virtual_ip="", weights=weights)
        if saved != Service(name=name, namespace=namespace, created_at_s=0.0):
            yield name, saved


def _list_used_cluster_images(state: State, contents: StackContents) -> Iterator[ClusterImage]:
    names = [image for spec in contents.workloads for image in iter_pinned_images(spec)]
    names += (volume.image for volume in contents.volumes.values() if volume.type == "folder")
    used = {held.digest for name in names if (held := state.find_registry_image(name, contents.namespace))}
    for key in list_keys(state, "cluster_images", contents.namespace):
        row = state.cluster_images[key]
        if versions := [each for each in row.versions if each.digest in used]:
            yield replace(row, digest=row.digest if row.digest in used else "", versions=versions)
