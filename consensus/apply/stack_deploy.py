"""Applies the lifecycle of stack deploys: starting, advancing, superseding and pruning them.

A stack is a group of apps and jobs that are deployed together, as from a Compose file. This module also records manual
changes that users make while a deploy is in progress (*open*).
"""

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from consensus.apply import (
    adopted_volumes,
    deploy_recovery_point,
    deployment,
    legacy_conflicts,
    migration_records,
    stack_rendering,
    stack_state,
    superseded_migrations,
)
from consensus.apply.deploy_steps import record_deploy_steps
from consensus.apply.draft import Draft
from consensus.apply.removed_volumes import return_removed_volumes
from consensus.apply.secret_version_pins import find_newest_versions
from consensus.apply.stack_change_blockers import find_deploy_step_blockers, find_running_deployment
from consensus.apply.stack_migrations import (
    mark_one_shots_completed,
    trigger_migration_replan,
    update_migration_records,
    with_migration_records,
)
from consensus.apply.stack_objects import (
    capture_last_working_members,
    capture_members_after_rollouts,
    list_stack_members,
)
from consensus.commands import AdvanceStackDeploy, BeginStackDeploy
from consensus.log.feature_levels import (
    OPERATIONS,
    PAUSES,
    QUEUED_ROLLBACK_FILES,
    STACK_INTENT,
    STACK_STATES,
    STORED_SOURCES,
)
from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL
from consensus.model.compose_adoption import Adoption, AdoptionStage
from consensus.model.job import Job
from consensus.model.namespace import strip_namespace
from consensus.model.operation import OperationStep
from consensus.model.restore import make_restore_id
from consensus.model.stack_checkpoint import StackCheckpoint
from consensus.model.stack_deploy import (
    KEPT_DEPLOYS,
    DeployPoint,
    ObjectChange,
    SavedDeploy,
    StackDeploy,
    StackDeployStatus,
    make_deploy_id,
)
from consensus.model.stack_settings import SETTINGS_SECRET
from consensus.outcomes import AnyOutcome, Done, Refusal, blocked, conflict
from consensus.queries.apps.dependencies import is_app_stopped
from consensus.queries.backups.deploy_recovery_points import (
    continues_failed_deploy,
    find_deploy_with_snapshots,
    list_deploys_undone_by_rollback,
)
from consensus.queries.backups.restores import find_restore_in_progress, was_restored_while_queued
from consensus.queries.deploys.stack_deploys import (
    find_deploy_in_progress,
    find_newest_deploy,
    find_newest_settings_version,
    find_row_by_name,
    is_app_down,
    list_deploys,
)
from consensus.queries.deploys.stack_state import find_current_deploy, rolls_back_to_stopped
from consensus.queries.operations.migrations import list_running_migrations
from consensus.queries.operations.operation_conflicts import describe_wait, explain_step_refusal, find_conflicting_claim
from consensus.queries.volumes.adoptions import explain_block_by_adoption, is_deploy_over_or_rolling_back
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import find_namespace


def begin(draft: Draft, command: BeginStackDeploy) -> AnyOutcome:
    row, previous = command.row, find_newest_deploy(draft.state, command.row.stack)
    expected = (1, 0) if previous is None else (previous.number + 1, previous.version)
    if (row.number, command.previous_version) != expected:
        return conflict(f"another deploy of stack {row.stack!r} has changed it meanwhile")
    step = (
        OperationStep.SETTINGS_CHANGE
        if row.source.settings and draft.state.feature_level >= STACK_INTENT
        else OperationStep.DEPLOY
    )
    reason = explain_step_refusal(draft.state, step, row.stack) or explain_block_by_adoption(draft.state, row.stack)
    if reason := legacy_conflicts.explain_restore_conflict(draft.state, row.stack) or reason:
        return blocked(reason)
    is_queued = row.status is StackDeployStatus.QUEUED
    if (
        not is_queued
        and row.mode != "staged"
        and (refusal := _check_no_running_migration(draft, row.stack, row.changes))
    ):
        return refusal
    stack_state.record_pre_deploy_state(draft, row.stack)
    if previous is not None and previous.adoption is not None and previous.adoption.stage is not AdoptionStage.SWITCHED:
        previous = replace(previous, adoption=None)
        draft.put(previous)
    down = {
        strip_namespace(app.name)
        for app in list_stack_members(draft.before, "apps", row.stack)
        if is_app_down(draft.before, app)
    }
    if previous is not None and not previous.status.is_final:
        message = f"superseded by deploy {row.number} of {row.author.username}"
        store_deploy_changes(
            draft, previous, status=StackDeployStatus.SUPERSEDED, superseded_by=row.number, message=message
        )
        if previous.status is StackDeployStatus.FINISHING:
            # The previous deploy's services are already serving, and the old ones are gone.
            stack_state.set_current_deploy(draft, previous)
        if previous.mode == "atomic":
            # Apps that the previous deploy took down must come back after a rollback.
            down &= set(previous.down)
    elif previous is not None and previous.point is not None and previous.point.is_pending:
        draft.put(deploy_recovery_point.close_recovery_point(draft, previous))
    if is_queued:
        _mark_new_secret_versions_seen(draft, list_stack_members(draft.state, "apps", row.stack))
    else:
        _mark_new_secret_versions_seen(draft, _list_apps_pending_deletion(draft.state, row))
        if row.source.kind == "rollback":
            _mark_restored_secrets_seen(draft, row.stack)
            return_removed_volumes(draft, row.stack)
        mark_one_shots_completed(draft, row.stack, command.pending.completed)
    if (
        is_queued
        and draft.state.feature_level >= OPERATIONS
        and (restore := find_restore_in_progress(draft.state, row.stack))
    ):
        row = replace(row, follows_restore=restore.number)
    row = replace(
        row,
        created_at_s=draft.time_s,
        created_index=draft.moment_index,
        step_at_s=draft.time_s,
        changes=_attach_rollout_ids(draft.state, row.stack, row.changes, only_unchanged=is_queued),
        objects=capture_members_after_rollouts(draft.state, row.stack, command.pending),
        down=tuple(sorted(down)),
    )
    settings = find_newest_settings_version(draft.before, row.stack)
    if draft.state.feature_level >= STORED_SOURCES and settings != row.objects.settings_version:
        row = replace(row, previous_settings=settings)
    if row.adoption is not None:
        row = replace(row, adoption=adopted_volumes.assign_engine_volume_names(draft, row, row.adoption))
    if previous is not None and continues_failed_deploy(draft.state, previous, row):
        row = replace(row, continues=previous.first_attempt_number)
        if warnings := superseded_migrations.cancel_dropped_migrations(draft, previous, row):
            objects = capture_members_after_rollouts(draft.state, row.stack, command.pending)
            row = replace(row, objects=objects, warnings=(*row.warnings, *warnings))
    if deploy_recovery_point.needs_recovery_point(draft.state, row):
        row = replace(row, point=_make_recovery_point(draft, row, previous))
    draft.put(row := with_migration_records(draft.state, row))
    migration_records.record_changed_commands(draft, row)
    trigger_migration_replan(draft, row)
    _prune(draft, row.stack)
    return Done()


def _make_recovery_point(draft: Draft, row: StackDeploy, previous: StackDeploy | None) -> DeployPoint:
    """Return the recovery point (pre-deploy snapshot record) for the deploy `row`.

    If an earlier deploy is still in progress, the recovery point describes that deploy's versions, because its
    migration finishes before the snapshots are taken.
    """
    point = deploy_recovery_point.make_recovery_point(
        capture_last_working_members(draft.before, row.stack), row.objects
    )
    if draft.state.feature_level < STACK_STATES:
        return point
    if previous is not None and not previous.status.is_final and previous.status is not StackDeployStatus.ROLLING_BACK:
        return replace(point, deploy=previous.saved)
    current = find_current_deploy(draft.state, row.stack)
    return replace(point, deploy=SavedDeploy() if current is None else current.saved)


def _check_no_running_migration(draft: Draft, stack: str, changes: Iterable[ObjectChange]) -> Refusal | None:
    """Refuse changes that were planned before a migration started running. The next plan will wait for it."""
    is_changing = any(each.kind in ("app", "job") and each.change != "none" for each in changes)
    if draft.state.feature_level < STACK_STATES or not is_changing:
        return None
    for task in list_running_migrations(draft.before, stack):
        return blocked(f"the migration {strip_namespace(task.app)} of stack {stack!r} is running: wait for its end")
    return None


def advance_deploy_step(draft: Draft, command: AdvanceStackDeploy) -> AnyOutcome:
    row = draft.state.stack_deploys.get(make_deploy_id(command.stack, command.number))
    if row is None or row.version != command.version or row.status.is_final:
        return conflict(f"deploy {command.number} of stack {command.stack!r} has changed meanwhile")
    is_start = row.status is StackDeployStatus.QUEUED and command.status is StackDeployStatus.APPLYING
    if is_start and (claim := find_conflicting_claim(draft.before, OperationStep.DEPLOY, row.stack)) is not None:
        return blocked(describe_wait(claim))
    if is_start and command.applied is not None and was_restored_while_queued(draft.state, row):
        row = _rebase_onto_restore(draft, row, command.applied)
    is_rollback = command.status is StackDeployStatus.ROLLING_BACK
    reason = f"deploy {row.number} of the stack {'is rolled back' if is_rollback else 'supersedes it'}"
    if row.mode != "staged" and (refusal := _check_no_running_migration(draft, row.stack, command.applied or ())):
        return refusal
    is_checked = command.aborts and draft.state.feature_level >= STACK_STATES
    if is_checked and not set(command.aborts).issubset(find_deploy_step_blockers(draft.state, row).aborts):
        return conflict(f"the rollouts of stack {row.stack!r} have changed meanwhile")
    for rollout_id in command.aborts:
        outcome = deployment.abort(draft, rollout_id, reason)
        if isinstance(outcome, Refusal):
            return outcome
    if command.applied is not None:
        mark_one_shots_completed(draft, row.stack, command.completed)
        if is_rollback or row.is_queued_rollback:
            _mark_restored_secrets_seen(draft, row.stack)
        if is_rollback or row.source.kind == "rollback":
            return_removed_volumes(draft, row.stack)
        if row.is_queued_rollback and draft.state.feature_level >= QUEUED_ROLLBACK_FILES:
            row = _record_restored_files(draft.state, row)
        applied = _attach_rollout_ids(draft.state, row.stack, command.applied)
        row = (
            replace(row, rollback_changes=applied)
            if is_rollback
            else replace(row, changes=_merge_step_changes(row, applied))
        )
        if is_rollback:
            stack_state.mark_rolled_back_services_started(draft, row)
        elif is_start:
            stack_state.record_pre_deploy_state(draft, row.stack)
            row = replace(
                row, migrations=with_migration_records(draft.state, replace(row, status=command.status)).migrations
            )
    store_deploy_changes(
        draft,
        row,
        status=command.status,
        step_at_s=row.step_at_s if command.applied is None else draft.time_s,
        failures=(*row.failures, *command.failures),
        warnings=(*row.warnings, *command.warnings),
        message=command.message or row.message,
        is_cancelled=command.cancels or row.is_cancelled,
    )
    return Done()


def _record_restored_files(state: State, row: StackDeploy) -> StackDeploy:
    """Return a queued rollback with the files and settings that its start has just restored.

    At its submission, the stack still had those of the deploy that it undoes.
    """
    files = find_row_by_name(state, "secrets", row.stack, STACK_LABEL)
    objects = replace(
        row.objects,
        files_version=0 if files is None else files.version,
        settings_version=find_newest_settings_version(state, row.stack),
    )
    return replace(row, objects=objects)


def _rebase_onto_restore(draft: Draft, row: StackDeploy, changes: tuple[ObjectChange, ...]) -> StackDeploy:
    """Return a queued deploy, adjusted to start from the restored stack.

    Otherwise it would start from the stack as it was at submission.
    """
    down = (
        strip_namespace(app.name)
        for app in list_stack_members(draft.before, "apps", row.stack)
        if is_app_down(draft.before, app)
    )
    row = replace(row, changes=changes, down=tuple(sorted(down)), continues=0, point=None)
    if not deploy_recovery_point.needs_recovery_point(draft.state, row):
        return row
    return replace(row, point=_make_recovery_point(draft, row, None))


def fail_deploy_for_restore(draft: Draft, stack: str, message: str, restore: int) -> None:
    """Fail the stack's deploy in progress without a rollback, unless it is queued behind this restore."""
    row = find_deploy_in_progress(draft.state, stack)
    if row is not None and not (row.status is StackDeployStatus.QUEUED and row.follows_restore == restore):
        store_deploy_changes(draft, row, status=StackDeployStatus.FAILED, message=message)


def store_deploy_changes(draft: Draft, row: StackDeploy, **changes: Any) -> None:
    """Store a deploy with `changes` and a new version, and apply the side effects of a status change."""
    before, row = row, replace(row, version=row.version + 1, **changes)
    if row.adoption is not None and row.adoption.is_open and row.status is not before.status:
        row = replace(row, adoption=_advance_compose_adoption(draft, before, row, row.adoption))
    if row.status.is_final or row.status is StackDeployStatus.ROLLING_BACK:
        row = deploy_recovery_point.close_recovery_point(draft, row)
    draft.put(
        replace(row, finished_at_s=draft.time_s, finished_index=draft.moment_index) if row.status.is_final else row
    )
    if row.status is not before.status:
        trigger_migration_replan(draft, row)
    if row.status.is_final:
        stack_state.record_deploy_result(draft, row)
    if row.status is StackDeployStatus.SUCCEEDED and draft.state.feature_level >= STACK_INTENT:
        _prune(draft, row.stack)


def _advance_compose_adoption(draft: Draft, before: StackDeploy, row: StackDeploy, adoption: Adoption) -> Adoption:
    """Advance a deploy's takeover of a Compose project to match the deploy's new status, and return it."""
    if row.status is StackDeployStatus.APPLYING:
        adopted_volumes.assign_anonymous_volumes(draft, row.stack, adoption)
        adopted_volumes.inherit_compose_hostnames(draft, row.stack, adoption)
    elif row.status is StackDeployStatus.FINISHING:
        # The stack takes writes from now on, which a rollback to the project would lose.
        if row.stack in draft.state.last_deploys:
            draft.delete(StackCheckpoint, row.stack)
        if adoption.project is not None:
            stack_state.update(draft, row.stack, adopted=adoption.project)
        return replace(adoption, stage=AdoptionStage.SWITCHED)
    elif adoption.is_copying and is_deploy_over_or_rolling_back(row) and not is_deploy_over_or_rolling_back(before):
        adopted_volumes.discard_incomplete_copies(draft, row.stack, adoption)
        if adoption.stage is AdoptionStage.COPYING:
            return replace(adoption, stage=AdoptionStage.REVERTED)
    return adoption


def _attach_rollout_ids(
    state: State, stack: str, changes: Iterable[ObjectChange], *, only_unchanged: bool = False
) -> tuple[ObjectChange, ...]:
    """Return `changes` with the ids of their apps' rollouts, most of which this batch has just created."""

    def add(change: ObjectChange) -> ObjectChange:
        is_known = (
            change.kind == "app" and change.change != "delete" and not (only_unchanged and change.change != "none")
        )
        app = find_row_by_name(state, "apps", stack, change.name) if is_known else None
        rollout = None if app is None else find_running_deployment(state, app)
        return change if rollout is None else replace(change, deployment_id=rollout.id)

    return tuple(map(add, changes))


def _merge_step_changes(row: StackDeploy, applied: Iterable[ObjectChange]) -> tuple[ObjectChange, ...]:
    """Merge the results of a step into the deploy's changes, which otherwise stay as they were submitted."""
    done = {(each.kind, each.name): each for each in applied}

    def merge(change: ObjectChange) -> ObjectChange:
        step = done.get((change.kind, change.name), change)
        rollout_id = step.deployment_id or change.deployment_id
        return replace(change, is_deferred=change.is_deferred or step.is_deferred, deployment_id=rollout_id)

    return tuple(map(merge, row.changes))


def _list_apps_pending_deletion(state: State, row: StackDeploy) -> list[App]:
    """Return the apps that keep serving until the deploy's last stage deletes them.

    A rollback leaves these apps alone.
    """
    changes = row.changes if state.feature_level >= STACK_STATES else ()
    names = (each.name for each in changes if (each.kind, each.change) == ("app", "delete") and each.is_deferred)
    return [app for name in names if (app := find_row_by_name(state, "apps", row.stack, name)) is not None]


def _mark_new_secret_versions_seen(draft: Draft, apps: Iterable[App]) -> None:
    """Mark a deploy's new secret and config versions as already handled by these apps.

    Otherwise the leader would roll the new versions out to the apps' old code.
    """
    for app in apps:
        stored = (
            find_newest_versions(draft.state, app.spec).items() - find_newest_versions(draft.before, app.spec).items()
        )
        if stored:
            draft.put_app(replace(app, data_versions=app.data_versions | dict(sorted(stored))))


def _mark_restored_secrets_seen(draft: Draft, stack: str) -> None:
    """Mark the secret versions that a rollback stores again as already handled by the apps.

    This keeps apps that already have those values from restarting.
    """
    if draft.state.feature_level >= STORED_SOURCES:
        _mark_new_secret_versions_seen(draft, list_stack_members(draft.state, "apps", stack))


def _prune(draft: Draft, stack: str) -> None:
    """Prune a stack's deploy history, removing no-op deploys first and then the oldest.

    The last two deploys stay, because clients may still be watching them. From feature level 8 on, the newest
    successful code deploys stay too, however many other deploys have followed.
    """
    rows = list_deploys(draft.state, stack)
    if len(rows) <= KEPT_DEPLOYS:
        return
    needed = {row.number for row in _list_unprunable_deploys(draft.state, stack, rows)}
    candidates = [row for row in rows[:-2] if row.number not in needed]
    candidates.sort(key=lambda row: (not row.changes_nothing, row.number))
    if draft.state.feature_level < STACK_INTENT:
        draft.delete(StackDeploy, candidates[0].id)
        return
    code = {row.number for row in _list_successful_code_deploys(rows)[-KEPT_DEPLOYS:]}
    for row in (each for each in candidates if each.number not in code):
        if len(rows) > KEPT_DEPLOYS and (row.changes_nothing or row.number < rows[-KEPT_DEPLOYS].number):
            draft.delete(StackDeploy, row.id)
            rows = [each for each in rows if each is not row]


def _list_unprunable_deploys(state: State, stack: str, rows: Sequence[StackDeploy]) -> Iterator[StackDeploy]:
    """Yield the deploys that a rollback or a running migration depends on."""
    yield from [row for row in rows if row.status is StackDeployStatus.SUCCEEDED][-1:]
    undone, current = list_deploys_undone_by_rollback(state, stack), find_current_deploy(state, stack)
    yield from filter(None, (*undone[:1], find_deploy_with_snapshots(undone)))
    yield from (row for row in rows if current is not None and row.number == current.number)
    yield from [row for row in rows if any(each.status == "running" for each in row.migrations.values())][:1]


def _list_successful_code_deploys(rows: Iterable[StackDeploy]) -> list[StackDeploy]:
    """Return the successful deploys that changed code.

    A deploy of new settings counts only if it also brought in a different commit or different images.
    """
    found, last = [], None
    for row in (each for each in rows if each.status is StackDeployStatus.SUCCEEDED):
        version = row.source.commit, {spec.image for spec in row.objects.apps.values() if spec is not None}
        if not row.changes_nothing and (not row.source.settings or version != last):
            found.append(row)
        last = version
    return found


def update_deploys_after_entry(draft: Draft) -> None:
    """After an entry is applied, record manual changes in open deploys, and delete removed stacks' history.

    This runs once per entry, because a batch may delete a stack's last app before it creates the next one.
    """
    if draft.state.secrets is not draft.before.secrets and draft.state.feature_level >= STACK_INTENT:
        _sync_undeployed_stack_rows(draft)
    if not (draft.state.stack_deploys or draft.state.stack_states):
        return
    written = dict(draft.written)
    for key in (key for table, key in written if table == "deployments"):
        if (changed := draft.state.deployments.get(key) or draft.before.deployments.get(key)) is not None:
            stack_rendering.sync_rendering_with_rollouts(draft, changed.namespace)
    for table, key in (each for each in written if each[0] in ("apps", "jobs", "pipelines")):
        stack = find_namespace(draft.before, table, key) or find_namespace(draft.state, table, key) or ""
        if key not in getattr(draft.state, table) and not _stack_exists(draft.state, stack):
            delete_deploy_history(draft, stack)
            continue
        open_row = None if draft.origin is None or table == "pipelines" else find_deploy_in_progress(draft.state, stack)
        if open_row is not None and not _is_entry_a_deploy_step(open_row, written):
            _record_manual_change(draft, open_row, table, key)
    update_migration_records(draft)
    record_deploy_steps(draft)


def delete_deploy_history(draft: Draft, stack: str) -> None:
    """Delete the deploys and the state of a stack that no longer exists."""
    for row in list_deploys(draft.state, stack):
        deploy_recovery_point.close_recovery_point(draft, row)
        draft.delete(StackDeploy, row.id)
    stack_state.delete_stack_state(draft, stack)


def _sync_undeployed_stack_rows(draft: Draft) -> None:
    """Create a stack's row when its first settings are saved, so that it is listed before its first deploy."""
    for key in [key for table, key in draft.written if table == "secrets" and strip_namespace(key) == SETTINGS_SECRET]:
        before, after = draft.before.secrets.get(key), draft.state.secrets.get(key)
        if (row := before or after) is None or any(
            _stack_exists(each, row.namespace) for each in (draft.before, draft.state)
        ):
            continue
        if before is None:
            stack_state.update(draft, row.namespace)
        elif after is None:
            stack_state.delete_stack_state(draft, row.namespace)


def _is_entry_a_deploy_step(row: StackDeploy, written: Container[tuple[str, str]]) -> bool:
    """Return whether an entry is a step of the deploy, or of the restore that it waits for, and not a manual change.

    Such steps write the deploy's or the restore's row.
    """
    return ("stack_deploys", row.id) in written or (
        "restores",
        make_restore_id(row.stack, row.follows_restore),
    ) in written


def _stack_exists(state: State, stack: str) -> bool:
    has_apps = state.get_indexed_keys(secondary_indexes.APPS_BY_STACK, stack) or state.get_indexed_keys(
        secondary_indexes.GIT_STACKS, stack
    )
    return bool(
        has_apps
        or state.get_indexed_keys(secondary_indexes.UNSWITCHED_ADOPTIONS, stack)
        or list_stack_members(state, "jobs", stack)
    )


def _record_manual_change(draft: Draft, row: StackDeploy, table: str, key: str) -> None:
    name, before, after = (
        strip_namespace(key),
        getattr(draft.before, table).get(key),
        getattr(draft.state, table).get(key),
    )
    if name in row.overridden or not (name in row.objects.apps or any(each.name == name for each in row.changes)):
        return
    if draft.state.feature_level >= PAUSES and _was_job_suspended_or_resumed(before, after):
        # As with a stopped app, the remaining steps and the rollback still choose its version.
        if name not in row.scaled:
            warning = f"{name} was suspended or resumed manually during the deploy, and stays so"
            store_deploy_changes(draft, row, scaled=(*row.scaled, name), warnings=(*row.warnings, warning))
    elif before is None or after is None or _was_workload_spec_updated(draft, before, after):
        warning = (
            f"{name} was {'deleted' if after is None else 'changed'} manually during the deploy, and is left alone"
        )
        store_deploy_changes(draft, row, overridden=(*row.overridden, name), warnings=(*row.warnings, warning))
    elif isinstance(after, App) and name not in row.scaled and _was_app_scaled_or_stopped(draft, before, after):
        warning = f"{name} was scaled or stopped manually during the deploy, and keeps its number of replicas"
        store_deploy_changes(draft, row, scaled=(*row.scaled, name), warnings=(*row.warnings, warning))


def _was_job_suspended_or_resumed(before: object, after: object) -> bool:
    if not (isinstance(before, Job) and isinstance(after, Job)) or after.spec.schedule is None:
        return False
    return before.is_paused != after.is_paused and before.unpaused_spec == after.unpaused_spec


def _was_workload_spec_updated(draft: Draft, before: Any, after: Any) -> bool:
    if isinstance(after, App):
        # Rolling back a known deployment is not a manual update: it makes the deploy fail.
        rollout = draft.state.find_active_deployment(after)
        known = draft.before.deployments.get(after.rollout)
        return rollout is not None and (known is None or known.started_at_s is None)
    return bool(before.spec != after.spec)


def _was_app_scaled_or_stopped(draft: Draft, before: App, after: App) -> bool:
    if rolls_back_to_stopped(draft.before, before) and before.updated_at_s != after.updated_at_s:
        # A manual start leaves the replica count unchanged here, so detect it by the update time.
        return True
    is_stopped_now = is_app_stopped(draft.state, after)
    return before.spec.replicas != after.spec.replicas or is_app_stopped(draft.before, before) != is_stopped_now
