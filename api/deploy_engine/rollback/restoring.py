"""Plans rollbacks and restores: the changes that return a stack's objects to a recorded state. Does no I/O."""

import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import Any

from msgspec.structs import replace

from api.deploy_engine.check.second_writers import check_writers
from api.deploy_engine.model.desired_state import ComposeContent, DesiredObjects
from api.deploy_engine.plan.changes import (
    PlannedChange,
    convert_pinned_versions_for_request,
    plan_changes,
    plan_deletions,
    to_request_spec,
)
from api.deploy_engine.plan.pauses import describe_pauses, list_resumed_services, select_pauses_for_rollback
from api.deploy_engine.plan.stages import DeployPlan
from consensus.apply.manual_changes import list_changed_fields
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.apply.stack_objects import list_stack_members, map_stopped_replica_counts
from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.mount_source import find_relative_path, join_sub_paths
from consensus.model.mounts import DataMount, VolumeMount
from consensus.model.namespace import strip_namespace
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.model.stack_rendering import Rendering, Unapplied
from consensus.model.stack_state import CurrentDeploy
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.apps.dependencies import is_app_stopped, is_migration, was_one_shot
from consensus.queries.deploys.stack_deploys import find_row_by_name, list_deploys
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.queries.deploys.stack_state import (
    find_current_deploy,
    has_one_shot_succeeded,
    have_all_replicas_completed,
)
from consensus.queries.mount_sources.source_homes import map_homes, map_moved_homes
from consensus.queries.stacks.migrated_data import has_version_succeeded
from consensus.queries.stacks.pauses import is_service_stopped
from consensus.queries.stacks.removed_volumes import get_removed_slots, select_free_volumes
from consensus.store.state import State
lazy from api.deploy_engine.rollback.job_mount_versions import pin_scheduled_jobs


def plan_object_restore(
    state: State, stack: str, objects: ReplacedObjects, *, dismisses: bool = False, **options: Any
) -> DeployPlan:
    """Plan the changes that restore `objects`, in which None means deleted. `options` are fields of `DesiredObjects`.

    Raises:
        Conflict: a volume would get a second writer.
    """
    tables = objects.apps, objects.jobs, objects.policies
    wanted = _make_desired_objects(*({name: row for name, row in rows.items() if row is not None} for rows in tables))
    unwanted = _make_desired_objects(*({name: None for name in rows if rows[name] is None} for rows in tables))
    autoscaled = {name for name, spec in wanted.apps.items() if spec.autoscale is not None}
    wanted = replace(
        wanted,
        rendering=objects.rendering,
        **options | {"unsized": frozenset({*autoscaled, *options.get("unsized", ())})},
    )

    def replan(wanted: DesiredObjects) -> list[PlannedChange]:
        deletions = (
            each for each in plan_deletions(state, stack, unwanted) if (each.kind, each.name) not in wanted.spared
        )
        return [
            *deletions,
            *(
                each.with_spec_as_body(lambda spec: spec)
                for each in plan_changes(state, stack, wanted, dismisses=dismisses)
            ),
        ]

    changes = replan(wanted)
    return DeployPlan(state, stack, wanted, changes, replan, check_writers(state, stack, changes))


def plan_rollback(
    state: State,
    stack: str,
    replaced: ReplacedObjects,
    *,
    is_requested: bool,
    unsized: Collection[str] = (),
    secrets: Mapping[str, ComposeContent] = {},
    keeps_secrets: bool = False,
) -> tuple[DeployPlan, list[str]]:
    """Return the changes that roll a stack back to `replaced`, and warnings about what they cannot undo.

    One-shot services that had succeeded get their old specs back, but do not run again.

    Args:
        is_requested: whether a user requested the rollback. An automatic rollback does not return an app to a version
            that was down.
        unsized: the apps that keep their current replica counts.
        secrets: the secrets that get new versions.
        keeps_secrets: whether the secrets that only jobs mount keep their current values.
    """
    apps, jobs, warnings = dict(replaced.apps), dict(replaced.jobs), []
    completed = frozenset(
        name
        for name in replaced.completed
        if apps.get(name)
        or ((app := find_row_by_name(state, "apps", stack, name)) and has_one_shot_succeeded(state, app))
    ).union(name for name, spec in apps.items() if spec is not None and has_version_succeeded(state, spec))
    for name, old in replaced.apps.items():
        app = find_row_by_name(state, "apps", stack, name)
        if app is None:
            slots = get_removed_slots(state, stack, name)
            gets_volumes = bool(slots) and select_free_volumes(state, slots) == slots
            if old is not None and (old.anonymous_volumes or old.image_volumes) and not gets_volumes:
                warnings.append(f"{name} is recreated, so any anonymous volumes may start empty; the old ones are kept")
        elif (is_done := have_all_replicas_completed(state, app)) or name in completed:
            if is_done and old != to_user_facing_spec(state, app.spec, pins=True):
                warnings.append(f"{name} has completed: what it has done, such as a migration, is not rolled back")
            if old is not None and name not in completed:
                # Without a recorded success, the old version would run again, on a schema that it does not know.
                del apps[name]
        elif not is_requested and old is not None and STACK_LABEL in old.labels and _is_new_migration(state, app):
            # Otherwise the rejected version would run when it gets a node, or at the next start.
            warnings.append(f"{name} is deleted, because only failed deploys have had it")
            apps[name] = None
        elif not is_requested and old is not None and was_one_shot(state, app):
            del apps[name]
        elif not is_requested and name in replaced.down:
            warnings.append(f"{name} keeps its new version, because the previous one was down")
            del apps[name]
            replaced = _mark_kept_spec_as_pending_undo(state, stack, replaced, name)
        elif old is not None and old.pinned_image != app.spec.pinned_image and app.spec.sharing_by_writable_volume:
            volumes = ", ".join(
                sorted(
                    each if each[0] == "/" else strip_namespace(each) for each in app.spec.sharing_by_writable_volume
                )
            )
            warnings.append(f"{name} is rolled back to its earlier image, but the data in {volumes} is not")
    for name, earlier in replaced.jobs.items():
        job = find_row_by_name(state, "jobs", stack, name)
        if not all(spec.schedule for spec in (earlier, job and job.spec) if spec is not None):
            warnings.append(f"job {name} is not run again: what it has done, such as a migration, is not rolled back")
            del jobs[name]
    apps = {name: spec and convert_pinned_versions_for_request(state, spec) for name, spec in apps.items()}
    objects = _follow_moved_homes(state, stack, replace(replaced, apps=apps, jobs=jobs))
    objects = replace(objects, jobs=dict(pin_scheduled_jobs(state, stack, objects, keeps_secrets=keeps_secrets)))
    paused = select_pauses_for_rollback(state, stack, is_requested=is_requested, scaled=unsized)
    make_plan = partial(
        plan_object_restore,
        state,
        stack,
        pins=True,
        paused=paused,
        unsized=unsized,
        completed=completed,
        secrets=secrets,
    )
    plan = make_plan(objects)
    if is_requested and list_resumed_services(plan):
        plan = make_plan(_add_stopped_services(state, stack, objects, paused))
    return plan, [*warnings, *describe_pauses(plan, "rollback"), *plan.warnings]


def _add_stopped_services(
    state: State, stack: str, target: ReplacedObjects, paused: Collection[str]
) -> ReplacedObjects:
    """Return a rollback's target in which all services run that `stack stop` has stopped.

    The services that the rollback starts may need them, such as an added database.
    """
    apps, jobs = dict(target.apps), dict(target.jobs)
    # A worker or cron job that is newer than the target comes from its present, stopped spec.
    rendered = target.rendering or Rendering()
    for name, replicas in map_stopped_replica_counts(state, stack).items():
        app = find_row_by_name(state, "apps", stack, name)
        if app is None or name in paused or was_one_shot(state, app) or is_migration(state, app):
            continue
        if name not in apps:
            apps[name] = replace(to_request_spec(state, app.spec), replicas=replicas)
        elif (spec := apps[name]) is not None and not spec.replicas and name in rendered.apps:
            apps[name] = replace(spec, replicas=replicas if rendered.apps[name].replicas else 0)
    for job in list_stack_members(state, "jobs", stack):
        if not is_service_stopped(state, job) or (name := strip_namespace(job.name)) in paused:
            continue
        if name not in jobs:
            jobs[name] = to_request_spec(state, job.unpaused_spec)
        elif (earlier := jobs[name]) is not None and name in rendered.jobs:
            jobs[name] = replace(earlier, suspended=rendered.jobs[name].suspended)
    return replace(target, apps=apps, jobs=jobs)


def _mark_kept_spec_as_pending_undo(state: State, stack: str, target: ReplacedObjects, name: str) -> ReplacedObjects:
    """Return the rollback target for the case that an app keeps its newer spec.

    The target records that update as not yet undone, because the kept spec would otherwise look like a manual change.
    """
    present, earlier = find_rendering(state, stack), target.rendering
    if present is None or earlier is None or name not in present.apps.keys() & earlier.apps.keys():
        return target
    fields = ", ".join(list_changed_fields(present.apps[name], earlier.apps[name]))
    unapplied = tuple(sorted({*earlier.unapplied, Unapplied(kind="update", service=name, name=fields)}))
    return replace(
        target, rendering=replace(earlier, apps=earlier.apps | {name: present.apps[name]}, unapplied=unapplied)
    )


def _is_new_migration(state: State, app: App) -> bool:
    """Return whether the app is a migration that the stack's last successful deploy did not have."""
    current = find_current_deploy(state, app.spec.namespace)
    return current is not None and strip_namespace(app.name) not in current.objects.apps and is_migration(state, app)


def keep_started_services(state: State, stack: str, replaced: ReplacedObjects) -> ReplacedObjects:
    """Adjust the target of a user-requested rollback, so that services started since then keep running.

    An automatic rollback stops them again, because their old version may be the reason why they were stopped.
    """
    apps = dict(replaced.apps)
    for name, replicas in replaced.stopped.items():
        if (spec := apps.get(name)) is not None and not spec.replicas:
            app = find_row_by_name(state, "apps", stack, name)
            if not all(
                is_app_stopped(state, each) for each in ([app] if app else list_stack_members(state, "apps", stack))
            ):
                apps[name] = replace(spec, replicas=replicas)
    return replace(replaced, apps=apps)


def keep_rotated_secrets_and_configs(
    state: State, stack: str, replaced: ReplacedObjects, undone: StackDeploy | CurrentDeploy
) -> ReplacedObjects:
    """Adjust a rollback target so that it does not undo rotations of secrets and configs.

    `undone` is the deploy being rolled back. Secrets and configs that it did not change keep their current versions,
    because the services that are not rolled back use those versions too.
    """
    previous = [row for row in list_deploys(state, stack) if row.number < undone.number]
    # A version that a superseded deploy stored is not a rotation.
    earlier = _collect_mounted_versions(previous)
    if previous and previous[-1].status is StackDeployStatus.SUPERSEDED:
        replaced = _apply_rotations_to_all(replaced, earlier)
    running = (to_request_spec(state, find_target_spec(state, app)) for app in list_stack_members(state, "apps", stack))
    followed = {(table, mount.name) for table, mount in _list_auto_updating_mounts(running) if mount.version is None}
    unchanged = _collect_mounted_versions([undone])

    def renew(table: str, mount: DataMount) -> DataMount:
        if mount.has_fixed_version or mount.on_change == "none" or (table, mount.name) not in followed:
            return mount
        row = find_row_by_name(state, table, stack, mount.name)
        if row is None or (table, mount.name, row.version) in earlier:
            return mount
        is_kept = (table, mount.name, mount.used_version) in unchanged
        return replace(mount, version=None, skipped=0, pinned=row.version) if is_kept else mount

    apps = {
        name: spec and secret_and_config_usage.transform_secret_and_config_mounts(spec, renew)
        for name, spec in replaced.apps.items()
    }
    return replace(replaced, apps=apps)


def _apply_rotations_to_all(replaced: ReplacedObjects, deployed: Collection[tuple[str, str, int]]) -> ReplacedObjects:
    """Apply a secret or config rotation to all apps of a rollback target.

    If the target was recorded by two deploys, a rotation between them is reflected in only some of its apps.
    """
    mounts = _list_auto_updating_mounts(spec for spec in replaced.apps.values() if spec is not None)
    used = {(table, mount.name, mount.used_version) for table, mount in mounts if not mount.has_fixed_version}
    rotated = {(table, name): version for table, name, version in sorted(used.difference(deployed))}

    def renew(table: str, mount: DataMount) -> DataMount:
        version = rotated.get((table, mount.name), 0)
        if mount.has_fixed_version or mount.on_change == "none" or version <= mount.used_version:
            return mount
        return replace(mount, version=None, skipped=0, pinned=version)

    apps = {
        name: spec and secret_and_config_usage.transform_secret_and_config_mounts(spec, renew)
        for name, spec in replaced.apps.items()
    }
    return replace(replaced, apps=apps)


def _collect_mounted_versions(deploys: Iterable[StackDeploy | CurrentDeploy]) -> set[tuple[str, str, int]]:
    specs = (spec for deploy in deploys for spec in deploy.objects.apps.values() if spec is not None)
    return {(table, mount.name, mount.used_version) for table, mount in _list_auto_updating_mounts(specs)}


def _list_auto_updating_mounts(specs: Iterable[AppSpec]) -> Iterator[tuple[str, DataMount]]:
    """Yield the secret and config mounts that pick up new versions without a deploy, each with its table."""
    for spec, table in itertools.product(specs, secret_and_config_usage.FIELDS):
        yield from (
            (table, each)
            for each in secret_and_config_usage.list_secret_or_config_mounts(spec, table)
            if each.on_change != "none"
        )


def omit_objects(objects: ReplacedObjects, names: Collection[str]) -> ReplacedObjects:
    """Return `objects` without the apps and jobs that have these names."""

    def omit[T](rows: Mapping[str, T]) -> dict[str, T]:
        return {name: row for name, row in rows.items() if name not in names}

    completed = [name for name in objects.completed if name not in names]
    return replace(objects, apps=omit(objects.apps), jobs=omit(objects.jobs), completed=completed)


def _make_desired_objects(
    apps: Mapping[str, Any], jobs: Mapping[str, Any], policies: Mapping[str, Any]
) -> DesiredObjects:
    return DesiredObjects(
        apps=apps, jobs=jobs, policies=policies, volumes={}, secrets={}, configs={}, unsized=frozenset(), notes=()
    )


def _follow_moved_homes(state: State, stack: str, objects: ReplacedObjects) -> ReplacedObjects:
    """Return `objects` with each mount of a moved folder's former volume changed to its present one."""
    if not (moves := map_moved_homes(map_homes(state, stack))):
        return objects

    def follow(mount: VolumeMount) -> VolumeMount:
        address = join_sub_paths(strip_namespace(mount.name), mount.sub_path or "")
        for old in sorted(moves, key=len, reverse=True):
            if (inner := find_relative_path(address, old)) is not None:
                name, _, sub_path = join_sub_paths(moves[old], inner).partition("/")
                return replace(mount, name=name, sub_path=sub_path or None)
        return mount

    return replace(
        objects,
        apps={name: spec and spec.map_volume_mounts(follow) for name, spec in objects.apps.items()},
        jobs={name: spec and spec.map_volume_mounts(follow) for name, spec in objects.jobs.items()},
    )
