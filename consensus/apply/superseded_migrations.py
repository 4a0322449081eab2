"""Cancels the pending migrations of a stack deploy that a newer deploy has superseded.

They would otherwise change the data for a version that never serves.
"""

from collections.abc import Collection

from consensus.apply import app as apps
from consensus.apply import deployment
from consensus.apply.draft import Draft
from consensus.apply.stack_change_blockers import find_running_deployment, find_target_spec
from consensus.apply.stack_migrations import list_migrations
from consensus.apply.stack_objects import list_stack_members
from consensus.commands import DeleteApp
from consensus.log.feature_levels import STACK_STATES
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.model.stack_deploy import StackDeploy
from consensus.outcomes import Refusal
from consensus.queries.apps.dependencies import will_never_serve
from consensus.queries.deploys.stack_deploys import find_rollback_checkpoint, find_row_by_name, list_desired_replicas


def cancel_dropped_migrations(draft: Draft, previous: StackDeploy, row: StackDeploy) -> list[str]:
    """Cancel the migrations of `previous` that its successor `row` does not have. Return the warnings for the user."""
    checkpoint = find_rollback_checkpoint(draft.state, row)
    if draft.state.feature_level < STACK_STATES or previous.status.is_final or checkpoint is None:
        return []
    replaced = checkpoint.before.apps
    created = {name for name, spec in replaced.items() if spec is None}
    declared = (each.name for each in row.changes if each.kind == "app" and each.change != "delete")
    dropped = previous.migrations.keys() - {*declared, *list_migrations(row.objects), *previous.overridden}
    warnings = []
    for name in sorted(dropped.intersection(replaced)):
        app = find_row_by_name(draft.state, "apps", row.stack, name)
        if app is not None and (result := _cancel_pending_migration(draft, row, app, created)):
            warnings.append(f"the pending migration {name} of deploy {previous.number} {result}")
    return warnings


def _cancel_pending_migration(draft: Draft, row: StackDeploy, migration: App, created: Collection[str]) -> str:
    """Cancel one pending migration, and describe the result. Return "" if no run is pending.

    `created` holds the apps that the last working version of the stack lacks.
    """
    state, name = draft.state, strip_namespace(migration.name)
    started = {
        task.revision for task in list_desired_replicas(state, migration) if task.node_id or will_never_serve(task)
    }
    update, is_new = find_running_deployment(state, migration), name in created and not started
    if not is_new and (update is None or update.new_revision in started):
        return ""
    # Services that wait for the migration must not start without it, based on the result of an older run.
    members = sorted(list_stack_members(state, "apps", row.stack), key=lambda app: app.name)
    added = (app for app in members if strip_namespace(app.name) in created and _depends_on_completion(app.spec, name))
    if not is_new and (first := next(added, None)) is not None:
        return f"still runs, because the new service {strip_namespace(first.name)} waits for it"
    waiting = [
        find_running_deployment(state, app)
        for app in members
        if _depends_on_completion(find_target_spec(state, app), name)
    ]
    for each in filter(None, (*waiting, None if is_new else update)):
        outcome = deployment.abort(draft, each.id, f"deploy {row.number} of the stack supersedes it")
        if isinstance(outcome, Refusal):
            return f"could not be cancelled: {outcome.message}"
    if is_new:
        apps.delete(draft, DeleteApp(migration.name))
    return "was cancelled"


def _depends_on_completion(spec: AppSpec, name: str) -> bool:
    needs = (each for each in spec.depends_on if each.condition == "completed")
    return any(each.app.removeprefix(f"{spec.namespace}/") == name for each in needs)
