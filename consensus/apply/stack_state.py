"""Maintains each stack's `StackState` row, which records its current deploy and its specs from before that deploy.

The current deploy changes in the same log entry that decides a deploy's or a restore's result.
"""

from typing import Any

from msgspec.structs import replace

from consensus.apply import deployed_commit
from consensus.apply.draft import Draft
from consensus.apply.manual_changes import unpin_secret_and_config_versions
from consensus.apply.stack_migrations import list_migrations
from consensus.apply.stack_objects import (
    capture_last_completed_members,
    capture_members_after_rollouts,
    list_failed_migrations,
    list_stack_members,
    list_succeeded_one_shots,
)
from consensus.log.feature_levels import SAVED_GIT_SOURCES, STACK_STATES, STORED_SOURCES
from consensus.model.namespace import strip_namespace
from consensus.model.restore import Restore
from consensus.model.saved_git_source import SavedGitSource
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import SavedDeploy, StackDeploy, StackDeployStatus, make_deploy_id
from consensus.model.stack_state import CurrentDeploy, StackState
from consensus.queries.apps.dependencies import (
    get_next_revision,
    is_completion_awaited,
    is_migration,
    list_unmet_dependencies,
    will_never_serve,
)
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.deploys.legacy_state_inference import infer_current_deploy
from consensus.queries.deploys.stack_deploys import find_row_by_name, list_deploys, list_desired_replicas
from consensus.queries.deploys.stack_state import find_current_deploy, has_one_shot_succeeded
from consensus.queries.stacks.pauses import list_paused_services
from consensus.store.state import State


def update(draft: Draft, stack: str, **changes: Any) -> None:
    """Change fields of the stack's `StackState` row, creating the row if necessary.

    Does nothing while the cluster's feature level is below `STACK_STATES`.
    """
    if draft.state.feature_level < STACK_STATES:
        return
    row = draft.state.stack_states.get(stack)
    changed = replace(row or StackState(stack=stack), **changes)
    if changed != row:
        draft.put(changed)
    new, old = changed.current, None if row is None else row.current
    if new is not None and (old is None or (old.number, old.restore) != (new.number, new.restore)):
        deployed_commit.record_deployed_commit(draft, stack, new)
        if new.source.kind in ("files", "template") and not (new.restore or new.source.settings):
            set_disconnected_source(draft, stack, None)


def set_disconnected_source(draft: Draft, stack: str, source: SavedGitSource | None) -> None:
    """Store the repository that the stack's status advises to reconnect. A stack with a pipeline has none."""
    if draft.state.feature_level >= SAVED_GIT_SOURCES and stack in draft.state.stack_states:
        update(draft, stack, disconnected=source if find_stack_pipeline(draft.state, stack) is None else None)


def record_pre_deploy_state(draft: Draft, stack: str) -> None:
    """Save the stack's specs from before this log entry as the stack's `baseline`.

    The entry is one that submits or starts a deploy.
    """
    if (before := draft.before).feature_level >= STACK_STATES:
        started, completed = map_running_revisions(before, stack), map_completed_one_shot_revisions(before, stack)
        update(
            draft, stack, baseline=capture_last_completed_members(before, stack), started=started, completed=completed
        )
        # Forget the pauses that have ended, so that a rollback of this deploy does not return to them.
        update(draft, stack, paused=tuple(list_paused_services(before, stack)))


def map_running_revisions(state: State, stack: str) -> dict[str, int]:
    """Return the revision of each running service that does not wait for a migration.

    This is recorded because the deploy may add a migration that such a service would otherwise have to wait for.
    """
    return {
        strip_namespace(app.name): app.revision
        for app in sorted(list_stack_members(state, "apps", stack), key=lambda app: app.name)
        if not is_completion_awaited(state, app)
        if not all(map(will_never_serve, list_desired_replicas(state, app)))
        if all(each.condition != "completed" for each in list_unmet_dependencies(state, app.name, app.revision))
    }


def map_completed_one_shot_revisions(state: State, stack: str) -> dict[str, int]:
    return {
        name: find_row_by_name(state, "apps", stack, name).revision for name in list_succeeded_one_shots(state, stack)
    }


def mark_rolled_back_services_started(draft: Draft, row: StackDeploy) -> None:
    """Record the services that an automatic rollback restores as already started.

    These services have served before, so they need not wait for any migration, even one that failed.
    """
    apps = (
        app for app in list_stack_members(draft.state, "apps", row.stack) if strip_namespace(app.name) not in row.down
    )
    started = {
        strip_namespace(app.name): get_next_revision(draft.state, app)
        for app in sorted(apps, key=lambda app: app.name)
        if not is_completion_awaited(draft.state, app)
    }
    update(draft, row.stack, started=started)


def record_deploy_result(draft: Draft, row: StackDeploy) -> None:
    """Record the end of a deploy."""
    if draft.state.feature_level < STACK_STATES or row.status is StackDeployStatus.SUPERSEDED:
        return
    stack = row.stack
    update(draft, stack, completed=map_completed_one_shot_revisions(draft.state, stack))
    if row.status is StackDeployStatus.SUCCEEDED:
        set_current_deploy(draft, row)
        update(draft, stack, baseline=None, started={})
    elif row.status is StackDeployStatus.ROLLED_BACK:
        if (kept := _find_rollback_target(draft.state, row)) is not None:
            set_current_deploy(draft, kept)
        if not list_failed_migrations(draft.state, stack):
            update(draft, stack, baseline=None)
        apps = list_stack_members(draft.state, "apps", stack)
        if all(has_one_shot_succeeded(draft.state, app) for app in apps if is_migration(draft.state, app)):
            update(draft, stack, started={})


def set_current_deploy(draft: Draft, row: StackDeploy) -> None:
    """Make a deploy the current one, and record which of its one-shots have succeeded."""
    if draft.state.feature_level < STACK_STATES:
        return
    completed = {name for name in list_succeeded_one_shots(draft.state, row.stack) if name not in row.overridden}
    completed.update(name for name, each in row.migrations.items() if each.status == "succeeded")
    objects = replace(row.objects, completed=sorted(completed.intersection(row.objects.apps)))
    stored, previous = draft.state.stack_deploys[row.id], find_current_deploy(draft.state, row.stack)
    if draft.state.feature_level >= STORED_SOURCES and previous is not None and previous.number < row.number:
        stored = replace(stored, replaces=previous.number)
    draft.put(replace(stored, objects=objects))
    current = CurrentDeploy(number=row.number, created_at_s=row.created_at_s, source=row.source, objects=objects)
    update(draft, row.stack, current=current)


def _find_rollback_target(state: State, row: StackDeploy) -> StackDeploy | None:
    """Return the superseded deploy that the rollback of `row` returned to, or None.

    Only a deploy whose mode is not `atomic` can be such a target.
    """
    current = find_current_deploy(state, row.stack)
    present = capture_members_after_rollouts(state, row.stack, ReplacedObjects())
    unpinned = {name: spec and unpin_secret_and_config_versions(spec) for name, spec in present.jobs.items()}
    for each in reversed(list_deploys(state, row.stack)):
        if current is not None and each.number <= current.number:
            break
        is_target = each.status is StackDeployStatus.SUPERSEDED and each.mode != "atomic" and not each.changes_nothing
        if is_target and each.objects.apps == present.apps and each.objects.jobs in (present.jobs, unpinned):
            return each
    return None


def record_restore_as_current_deploy(draft: Draft, row: Restore, saved: SavedDeploy | None) -> None:
    """Record the objects that a restore has just installed as the stack's current deploy."""
    state, stack = draft.state, row.stack
    if state.feature_level < STACK_STATES:
        return
    objects = capture_members_after_rollouts(state, stack, ReplacedObjects())
    if not (objects.apps or objects.jobs):
        return
    if saved is None:
        # A recovery point of version 0.6.0 does not name its deploy.
        found = infer_current_deploy(state, stack)
        saved = SavedDeploy() if found is None else found.saved
    known = state.stack_deploys.get(make_deploy_id(stack, saved.number))
    clusters = ("", state.cluster.id, *state.cluster.earlier_ids) if state.cluster else ("",)
    is_own = known is not None and known.created_at_s == saved.created_at_s and row.source.incarnation in clusters
    current = CurrentDeploy(
        number=saved.number if is_own else 0,
        restore=row.number,
        created_at_s=saved.created_at_s,
        # A backup repository is untrusted input, and must not be able to name another namespace's pipeline run.
        source=known.source if known and is_own else replace(saved.source, pipeline="", run_id=""),
        objects=replace(objects, completed=[name for name in list_migrations(objects) if name in objects.apps]),
    )
    update(draft, stack, current=current, baseline=None, started={}, completed={})


def delete_stack_state(draft: Draft, stack: str) -> None:
    if stack in draft.state.stack_states:
        draft.delete(StackState, stack)
