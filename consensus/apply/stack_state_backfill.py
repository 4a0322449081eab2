"""One-time migration that derives each stack's `StackState` row when the cluster reaches feature level 7.

It starts and stops no containers.
"""

from msgspec.structs import replace

from consensus.apply import rollout, stack_state
from consensus.apply.draft import Draft
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.stack_migrations import list_migrations, with_migration_records
from consensus.apply.stack_objects import capture_members_after_rollouts, list_stack_members
from consensus.apply.task import restore_completion
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import Migration, MigrationStatus, StackDeploy, StackDeployStatus
from consensus.model.stack_state import CurrentDeploy
from consensus.queries.apps.dependencies import is_migration, will_never_serve
from consensus.queries.deploys.legacy_state_inference import infer_current_deploy
from consensus.queries.deploys.stack_deploys import (
    find_rollback_checkpoint,
    find_row_by_name,
    list_deploys,
    list_desired_replicas,
)
from consensus.store import secondary_indexes
from consensus.store.state import State


def derive_stack_states(draft: Draft) -> None:
    """Derive the state rows of all stacks from their deploy history.

    `draft.before` still has the old feature level, so queries on it follow the old rules.
    """
    for stack in sorted(draft.state.list_terms(secondary_indexes.DEPLOYS_BY_STACK)):
        for row in list_deploys(draft.state, stack):
            if row.status is StackDeployStatus.SUCCEEDED:
                migrations = dict.fromkeys(list_migrations(row.objects), Migration(status=MigrationStatus.SUCCEEDED))
                draft.put(replace(row, objects=_mark_migrations_completed(row.objects), migrations=migrations))
        if (known := draft.state.last_deploys.get(stack)) is not None:
            present = capture_members_after_rollouts(draft.state, stack, ReplacedObjects())
            earlier = known.earlier and _mark_checkpoint_migrations_done(known.earlier, present)
            draft.put(replace(known, before=_mark_checkpoint_migrations_done(known.before, present), earlier=earlier))
        _derive_stack_state(draft, stack)


def _derive_stack_state(draft: Draft, stack: str) -> None:
    newest = list_deploys(draft.state, stack)[-1]
    restores = [each for each in draft.state.list_restores(stack) if each.swapped_at_s is not None]
    is_restored = bool(restores) and (restores[-1].swapped_at_s or 0.0) > newest.created_at_s
    repaired = {} if is_restored else _roll_back_failed_migrations(draft, stack)
    started, completed = (
        stack_state.map_running_revisions(draft.before, stack),
        stack_state.map_completed_one_shot_revisions(draft.state, stack),
    )
    current, baseline = None, None
    if (row := infer_current_deploy(draft.state, stack)) is not None:
        objects = (
            replace(row.objects, apps=row.objects.apps | repaired) if row.source.kind == "rollback" else row.objects
        )
        draft.put(replace(row, objects=objects))
        current = CurrentDeploy(number=row.number, created_at_s=row.created_at_s, source=row.source, objects=objects)
    if is_restored:
        objects = _mark_migrations_completed(capture_members_after_rollouts(draft.state, stack, ReplacedObjects()))
        current = replace(current or CurrentDeploy(), restore=restores[-1].number, objects=objects)
    elif newest.status not in (StackDeployStatus.SUCCEEDED, StackDeployStatus.ROLLED_BACK):
        baseline = _derive_last_deployed_specs(draft.state, newest, current)
        draft.put(with_migration_records(draft.state, newest))
        for name in baseline.completed:
            if (app := find_row_by_name(draft.state, "apps", stack, name)) and _app_matches_spec(
                draft.state, app, baseline.apps[name]
            ):
                completed[name] = app.revision
    if baseline is None:
        started = started if newest.status is StackDeployStatus.ROLLED_BACK and not repaired else {}
    else:
        # The old rules made these revisions wait for the newer migration.
        apps = (app for app in list_stack_members(draft.state, "apps", stack) if not is_migration(draft.state, app))
        old = (app for app in apps if _app_matches_spec(draft.state, app, baseline.apps.get(strip_namespace(app.name))))
        waiting = {*newest.down, *(each.name for each in newest.changes if each.change in ("create", "start"))}
        started |= {strip_namespace(app.name): app.revision for app in old if strip_namespace(app.name) not in waiting}
    started, completed = dict(sorted(started.items())), dict(sorted(completed.items()))
    stack_state.update(draft, stack, current=current, baseline=baseline, started=started, completed=completed)


def _derive_last_deployed_specs(state: State, newest: StackDeploy, current: CurrentDeploy | None) -> ReplacedObjects:
    if (known := find_rollback_checkpoint(state, newest)) is None:
        return ReplacedObjects() if current is None else current.objects
    present, before = capture_members_after_rollouts(state, newest.stack, ReplacedObjects()), known.before
    return replace(
        before,
        apps={name: each for name, each in sorted((present.apps | before.apps).items()) if each},
        jobs={name: each for name, each in sorted((present.jobs | before.jobs).items()) if each},
        policies={name: each for name, each in sorted((present.policies | before.policies).items()) if each},
        down=[],
    )


def _mark_migrations_completed(objects: ReplacedObjects) -> ReplacedObjects:
    names = (name for name in list_migrations(objects) if name in objects.apps and name not in objects.down)
    return replace(objects, completed=list(names))


def _mark_checkpoint_migrations_done(replaced: ReplacedObjects, present: ReplacedObjects) -> ReplacedObjects:
    if replaced == ReplacedObjects():
        return replaced
    whole = replace(replaced, apps=present.apps | replaced.apps, jobs=present.jobs | replaced.jobs)
    return replace(replaced, completed=_mark_migrations_completed(whole).completed)


def _app_matches_spec(state: State, app: App, spec: AppSpec | None, stored: AppSpec | None = None) -> bool:
    written = to_user_facing_spec(state, stored or app.spec, pins=True)
    return spec is not None and replace(written, replicas=spec.replicas) == spec


def _roll_back_failed_migrations(draft: Draft, stack: str) -> dict[str, AppSpec | None]:
    """Finish a rollback from before feature level 7, which did not roll back failed migrations.

    Return the restored spec of each such migration.
    """
    state, rows = draft.state, list_deploys(draft.state, stack)
    changes = [row for row in rows if not row.changes_nothing]
    if not changes or not rows[-1].status.is_final:
        return {}
    is_manual = changes[-1].source.kind == "rollback" and changes[-1].status is StackDeployStatus.SUCCEEDED
    if not (is_manual or changes[-1].status is StackDeployStatus.ROLLED_BACK):
        return {}
    apps = {strip_namespace(app.name): app for app in list_stack_members(state, "apps", stack)}
    migrations = {name: app for name, app in apps.items() if is_migration(state, app)}
    good = [row for row in rows if row.status is StackDeployStatus.SUCCEEDED and row.source.kind != "rollback"]
    others = [name for name in apps if name not in migrations]
    matching = [
        row for row in good if all(_app_matches_spec(state, apps[name], row.objects.apps.get(name)) for name in others)
    ]
    targets = matching or ([] if is_manual else good)
    repaired = {}
    for name, app in sorted(migrations.items()) if targets else ():
        wanted = targets[-1].objects.apps.get(name)
        is_running = any(
            task.node_id is not None and not will_never_serve(task) for task in list_desired_replicas(state, app)
        )
        revisions = [each.revision for each in app.history]
        found = [each for each in revisions if _app_matches_spec(state, app, wanted, state.specs[app.name, each])]
        if found and not (app.rollout or is_running):
            spec = state.specs[app.name, found[-1]].sized(app.spec.replicas)
            if found[-1] != app.revision:
                rollout.set_app_spec_with_history(
                    draft, app, spec, found[-1], f"restored to deploy {targets[-1].number}"
                )
            restore_completion(draft, draft.state.apps[app.name])
            repaired[name] = wanted
    return repaired
