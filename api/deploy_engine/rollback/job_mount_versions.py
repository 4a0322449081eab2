"""Chooses the secret and config versions of a stack's scheduled jobs in a rollback. Does no I/O.

A job's spec records no versions, because each run takes the newest. A rollback therefore derives them from the apps
that it restores, or from the record of the stack's files. As for apps, a later version replaces such a pin.
"""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from api.deploy_engine.plan.changes import convert_pinned_versions_for_request, to_request_spec
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.apply.stack_objects import list_stack_members
from consensus.log.feature_levels import JOB_MOUNT_PINS
from consensus.model.job import JobSpec
from consensus.model.mounts import DataMount
from consensus.model.namespace import strip_namespace
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps.dependencies import was_one_shot
from consensus.queries.apps.secret_and_config_usage import (
    FIELDS,
    list_secret_or_config_mounts,
    transform_secret_and_config_mounts,
)
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.store.state import State

_Versions = dict[tuple[str, str], int]
"""Version numbers by table and unqualified name. 0 means the newest."""


def pin_scheduled_jobs(
    state: State, stack: str, target: ReplacedObjects, *, keeps_secrets: bool = False
) -> Mapping[str, JobSpec | None]:
    """Return the jobs of a rollback's `target` with their earlier versions, and other jobs whose versions change."""
    if state.feature_level < JOB_MOUNT_PINS:
        return target.jobs
    rows = (job for job in list_stack_members(state, "jobs", stack) if job.spec.schedule)
    running = {strip_namespace(job.name): to_request_spec(state, job.unpaused_spec) for job in rows}
    if not running and not any(target.jobs.values()):
        return target.jobs
    versions = (
        _map_mounted_versions(running.values())
        | _map_reverted_file_versions(state, stack, target, keeps_secrets=keeps_secrets)
        | _map_app_versions(state, stack, target)
    )

    def pin(table: str, mount: DataMount) -> DataMount:
        if mount.has_fixed_version:
            return mount
        return replace(mount, version=None, skipped=0, pinned=versions.get((table, mount.name), 0))

    jobs = dict(target.jobs)
    for name, spec in {**running, **target.jobs}.items():
        if spec is not None and spec.schedule:
            pinned = convert_pinned_versions_for_request(state, transform_secret_and_config_mounts(spec, pin))
            if pinned != spec:
                jobs[name] = pinned
    return jobs


def _map_app_versions(state: State, stack: str, target: ReplacedObjects) -> _Versions:
    """Return the versions that the stack's long-running apps use after the rollback."""
    apps = {strip_namespace(app.name): app for app in list_stack_members(state, "apps", stack)}
    one_shots = {*target.completed, *(name for name, app in apps.items() if was_one_shot(state, app))}
    unchanged = apps.keys() - target.apps.keys() - one_shots
    kept = (to_request_spec(state, find_target_spec(state, apps[name])) for name in unchanged)
    restored = (spec for name, spec in target.apps.items() if spec is not None and name not in one_shots)
    return _map_mounted_versions(kept) | _map_mounted_versions(
        convert_pinned_versions_for_request(state, spec) for spec in restored
    )


def _map_reverted_file_versions(state: State, stack: str, target: ReplacedObjects, *, keeps_secrets: bool) -> _Versions:
    """Return the target's versions of the secrets and configs that the stack's files have changed since."""
    present, earlier = find_rendering(state, stack), target.rendering
    if present is None or earlier is None:
        return {}
    return {
        (table, name): version
        for table, field in FIELDS.items()
        if not (keeps_secrets and table == "secrets")
        for name, version in getattr(earlier.source, field).items()
        if version != getattr(present.source, field).get(name)
    }


def _map_mounted_versions(specs: Iterable[WorkloadSpec]) -> _Versions:
    """Return the versions that request specs mount, except fixed ones. If the specs differ, the newest counts."""
    versions: _Versions = {}
    for spec in specs:
        for table in FIELDS:
            for mount in list_secret_or_config_mounts(spec, table):
                if not mount.has_fixed_version:
                    key, version = (table, mount.name), mount.version or 0
                    known = versions.get(key, version)
                    versions[key] = known and version and max(known, version)
    return versions
