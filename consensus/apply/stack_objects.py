"""Captures a stack's members (apps, jobs and network policies) in the form in which users would write them.

A *capture* is a copy of the members' specs. It shows either the members as they are now, or a consistent version
without half-finished deploys, to be saved for a rollback or a backup.
"""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.log.feature_levels import STACK_STATES
from consensus.model.app_spec import HOOK_LABEL, STACK_LABEL, AppSpec
from consensus.model.mounts import DataMount
from consensus.model.namespace import strip_namespace
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.apps.dependencies import get_next_revision, is_app_stopped, list_unmet_dependencies
from consensus.queries.deploys.stack_deploys import (
    find_deploy_in_progress,
    find_newest_settings_version,
    find_row_by_name,
    list_deploys,
)
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.queries.deploys.stack_state import has_one_shot_succeeded
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label


def list_stack_members(state: State, table: str, stack: str) -> list[Any]:
    """Return the stack's apps, jobs or network policies, excluding those of Helm chart hooks."""
    rows = list_rows_by_label(state, table, stack, STACK_LABEL, stack)
    return [row for row in rows if HOOK_LABEL not in getattr(row, "spec", row).labels]


def list_succeeded_one_shots(state: State, stack: str) -> list[str]:
    """Return the one-shot apps whose current specs have run successfully, for `ReplacedObjects.completed`."""
    apps = list_stack_members(state, "apps", stack) if state.feature_level >= STACK_STATES else ()
    return sorted(strip_namespace(app.name) for app in apps if has_one_shot_succeeded(state, app))


def map_stopped_replica_counts(state: State, stack: str) -> dict[str, int]:
    """Return each stopped app's previous replica count, for `ReplacedObjects.stopped`.

    An app whose own spec asks for no replicas does not count as stopped.
    """
    apps = list_stack_members(state, "apps", stack) if state.feature_level >= STACK_STATES else ()
    stops = filter(None, (state.stopped_apps.get(app.name) for app in apps if not app.spec.is_global))
    return dict(sorted((strip_namespace(each.app), each.replicas) for each in stops if not each.by_spec))


def capture_last_working_members(state: State, stack: str) -> ReplacedObjects:
    """Capture the stack's members without the leftovers of a failed deploy.

    The failed migration, and the services that wait for it, are captured at their versions from before that deploy.
    """
    present = capture_members_after_rollouts(state, stack, ReplacedObjects())
    apps = {strip_namespace(app.name): app for app in list_stack_members(state, "apps", stack)}
    done = [
        name
        for name in list_succeeded_one_shots(state, stack)
        if get_next_revision(state, apps[name]) == apps[name].revision
    ]
    row, rejected = state.stack_states.get(stack), list_failed_migrations(state, stack)
    if row is None or row.baseline is None or not rejected:
        return replace(present, completed=done)
    earlier = {name: row.baseline.apps.get(name) for name in rejected}
    for name, app in apps.items():
        awaited = list_unmet_dependencies(state, app.name, get_next_revision(state, app))
        if any(strip_namespace(each.name) in rejected for each in awaited):
            earlier[name] = row.baseline.apps.get(name)
    earlier = {
        name: spec and _with_zero_replicas(spec) if is_app_stopped(state, apps[name]) else spec
        for name, spec in earlier.items()
    }
    completed = {*done}.difference(earlier) | earlier.keys() & {*row.baseline.completed}
    # Use the baseline's rendering, because the current source has the rejected migration too. That deploy's other
    # changes then count as manual.
    rendering = row.baseline.rendering
    return replace(
        present, apps=_merge_pending_changes(present.apps, earlier), completed=sorted(completed), rendering=rendering
    )


def capture_last_completed_members(state: State, stack: str) -> ReplacedObjects:
    """Capture the stack's last completed deploy plus any manual changes.

    Unlike the live members, the result is never half-deployed.
    """
    row, deploy = state.stack_states.get(stack), find_deploy_in_progress(state, stack)
    baseline, present = None if row is None else row.baseline, capture_last_working_members(state, stack)
    if deploy is None or deploy.status is StackDeployStatus.FINISHING or baseline is None or not baseline.apps:
        return present
    return _add_manual_changes(baseline, deploy, present)


def list_failed_migrations(state: State, stack: str) -> list[str]:
    """Return the migrations that a failed deploy has left at a version that has not succeeded."""
    row = state.stack_states.get(stack)
    if (
        row is None
        or row.baseline is None
        or not row.baseline.apps
        or find_deploy_in_progress(state, stack) is not None
    ):
        return []
    listed, completed = (
        {name for each in list_deploys(state, stack) for name in each.migrations},
        row.baseline.completed,
    )
    return sorted(
        name
        for app in list_stack_members(state, "apps", stack)
        if (name := strip_namespace(app.name)) in listed and (name in completed or name not in row.baseline.apps)
        if not has_one_shot_succeeded(state, app) or get_next_revision(state, app) != app.revision
    )


def _add_manual_changes(baseline: ReplacedObjects, deploy: StackDeploy, present: ReplacedObjects) -> ReplacedObjects:
    apps = {name: present.apps.get(name) for name in deploy.overridden}
    for name in set(deploy.scaled).difference(apps):
        if (old := baseline.apps.get(name)) is not None and (new := present.apps.get(name)) is not None:
            apps[name] = replace(old, replicas=new.replicas)
    completed = {*baseline.completed}.difference(deploy.overridden) | {*present.completed} & {*deploy.overridden}
    stopped = {name: count for name, count in baseline.stopped.items() if name not in apps}
    stopped |= {name: count for name, count in present.stopped.items() if name in apps}
    return replace(
        baseline,
        stopped=stopped,
        apps=_merge_pending_changes(baseline.apps, apps),
        jobs=_merge_pending_changes(baseline.jobs, {name: present.jobs.get(name) for name in deploy.overridden}),
        completed=sorted(completed),
    )


def _with_zero_replicas(spec: AppSpec) -> AppSpec:
    return replace(spec, replicas=0)


def capture_members_after_rollouts(state: State, stack: str, pending: ReplacedObjects) -> ReplacedObjects:
    """Capture the stack's members as they will be when its rollouts and the `pending` changes are done."""
    apps = (find_target_spec(state, app) for app in list_stack_members(state, "apps", stack))
    jobs = (job.unpaused_spec for job in list_stack_members(state, "jobs", stack))
    files = find_row_by_name(state, "secrets", stack, STACK_LABEL)
    return ReplacedObjects(
        apps=_merge_pending_changes(
            {strip_namespace(spec.name): to_user_facing_spec(state, spec, pins=True) for spec in apps},
            {name: spec and _pin_newest_secrets_and_configs(state, spec) for name, spec in pending.apps.items()},
        ),
        jobs=_merge_pending_changes(
            {strip_namespace(spec.name): to_user_facing_spec(state, spec) for spec in jobs}, pending.jobs
        ),
        policies=_merge_pending_changes(
            {row.name: row for row in list_stack_members(state, "network_policies", stack)}, pending.policies
        ),
        files_version=0 if files is None else files.version,
        settings_version=find_newest_settings_version(state, stack),
        completed=pending.completed,
        stopped=map_stopped_replica_counts(state, stack),
        rendering=pending.rendering or find_rendering(state, stack),
    )


def _merge_pending_changes[T](present: Mapping[str, T], pending: Mapping[str, T | None]) -> dict[str, T | None]:
    return {name: each for name, each in sorted({**present, **pending}.items()) if each is not None}


def _pin_newest_secrets_and_configs[W: WorkloadSpec](state: State, spec: W) -> W:
    def pin(table: str, mount: DataMount) -> DataMount:
        row = None if mount.version else find_row_by_name(state, table, spec.namespace, strip_namespace(mount.name))
        return mount if row is None else replace(mount, pinned=row.version)

    return secret_and_config_usage.transform_secret_and_config_mounts(spec, pin)
