"""Detects a stack's manual changes (drift): how its live specs differ from those rendered from its files."""

from collections.abc import Iterator

from msgspec.structs import replace

from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.model.added_database import find_added_database_volume
from consensus.model.anonymous_volume import upgrade_legacy_volumes
from consensus.model.app_spec import AppSpec
from consensus.model.spec_merge import format_field_name, list_differing_paths
from consensus.model.stack_rendering import Rendering
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.store.state import State

DELETED = "deleted"
"""Reported in place of the changed fields if a user has deleted the service."""


def unpin_secret_and_config_versions[W: WorkloadSpec](spec: W) -> W:
    """Return `spec` without the secret and config file versions that were pinned automatically or by a rollback."""
    return secret_and_config_usage.transform_secret_and_config_mounts(spec, lambda _, mount: mount.unpinned)


def strip_cluster_filled_fields[W: WorkloadSpec](spec: W) -> W:
    """Return `spec` without the values that the cluster fills in: image digests, secret and config versions."""
    spec = replace(unpin_secret_and_config_versions(spec), image_digest="", image_architectures=[])
    spec = spec.map_side_containers(lambda side: replace(side, image_digest="", image_architectures=[]))
    return upgrade_legacy_volumes(spec) if isinstance(spec, AppSpec) else spec  # type: ignore[return-value]


def has_user_chosen_replica_count(spec: AppSpec) -> bool:
    """Return whether a user has chosen the replica count, and has not merely stopped the app."""
    return bool(spec.replicas) and not spec.is_global and spec.autoscale is None


def list_changed_fields[W: WorkloadSpec](old: W, new: W) -> list[str]:
    """Return the names of the fields in which two specs differ after `strip_cluster_filled_fields`."""
    return sorted(
        set(
            map(
                format_field_name,
                list_differing_paths(strip_cluster_filled_fields(old), strip_cluster_filled_fields(new)),
            )
        )
    )


def map_manual_changes(state: State, stack: str, rendering: Rendering | None = None) -> dict[str, list[str]]:
    """Return the manually changed fields by service. `rendering` defaults to the stored one.

    Stopping a service does not count, and neither does scaling if the files and settings specify no replica count.
    """
    rendering = rendering or find_rendering(state, stack)
    return (
        {}
        if rendering is None
        else {name: fields for name, fields in _diff_services(state, stack, rendering) if fields}
    )


def _diff_services(state: State, stack: str, rendering: Rendering) -> Iterator[tuple[str, list[str]]]:
    for name, spec in sorted(rendering.apps.items()):
        if (app := find_row_by_name(state, "apps", stack, name)) is None:
            yield name, [DELETED]
            continue
        live = to_user_facing_spec(state, find_target_spec(state, app), pins=True)
        if name in rendering.unsized or not has_user_chosen_replica_count(live):
            live = replace(live, replicas=spec.replicas)
        # Deploys keep the image that an added database's data needs, as after an upgrade.
        yield (
            name,
            list_changed_fields(spec, replace(live, image=spec.image) if find_added_database_volume(spec) else live),
        )
    for name, job_spec in sorted(rendering.jobs.items()):
        job = find_row_by_name(state, "jobs", stack, name)
        yield (
            name,
            [DELETED] if job is None else list_changed_fields(job_spec, to_user_facing_spec(state, job.unpaused_spec)),
        )
