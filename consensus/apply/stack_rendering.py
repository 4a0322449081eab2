"""Records a stack's *rendering*: its source files, and the spec that they yield for each service.

Comparing the live specs with the rendering reveals manual changes. An app's rendered spec is updated only when the app
is created or its update is promoted. Otherwise a failed update would look like a manual change that reverted it.
"""

from msgspec.structs import replace

from consensus.apply import stack_state
from consensus.apply.draft import Draft
from consensus.apply.manual_changes import list_changed_fields, unpin_secret_and_config_versions
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.pauses import store_pauses
from consensus.commands import KeepStackRendering, SetStackRendering
from consensus.log.feature_levels import CORRECTED_CHECKPOINTS
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.stack_rendering import RenderedUpdate, Rendering, Unapplied
from consensus.outcomes import AnyOutcome, Done
from consensus.queries.deploys.stack_deploys import find_newest_settings_version, find_row_by_name
from consensus.queries.stacks.pauses import get_pause_records
from consensus.store.state import State


def store_rendered_specs(draft: Draft, command: SetStackRendering) -> AnyOutcome:
    stack = command.stack
    # The deploy's own commands may have stopped services, which is no pause.
    store_pauses(draft, stack, get_pause_records(draft.before, stack))
    sync_rendering_with_rollouts(draft, stack)
    row = draft.state.stack_states.get(stack)
    if command.rendering is None:
        install_rendered_specs_directly(draft, stack, None)
        return Done()
    state, apps, updates = draft.state, dict(command.rendering.apps), {}
    applied = {} if row is None or row.rendering is None else row.rendering.apps
    for name, spec in command.rendering.apps.items():
        app = find_row_by_name(state, "apps", stack, name)
        if app is None or not _is_rollout_running(state, app.rollout):
            continue
        # A rollout that predates this entry may be manual, and then its failure says nothing about the rendering.
        is_own = app.rollout not in draft.before.deployments or (row is not None and name in row.updates)
        if is_own or spec != applied.get(name, spec):
            updates[name] = RenderedUpdate(app.rollout, spec)
            apps[name] = applied.get(name) or unpin_secret_and_config_versions(
                to_user_facing_spec(state, app.spec, pins=True)
            )
    rendering, version = replace(command.rendering, apps=apps), find_newest_settings_version(state, stack)
    stack_state.update(draft, stack, rendering=rendering, updates=updates, rendered_settings=version)
    return Done()


def keep_rendered_specs(draft: Draft, command: KeepStackRendering) -> AnyOutcome:
    """Count the newest settings as rendered, unless those before the batch were not."""
    stack, row = command.stack, draft.state.stack_states.get(command.stack)
    if row and row.rendering and row.rendered_settings == find_newest_settings_version(draft.before, stack):
        stack_state.update(draft, stack, rendered_settings=find_newest_settings_version(draft.state, stack))
    return Done()


def install_rendered_specs_directly(draft: Draft, stack: str, rendering: Rendering | None) -> None:
    """Install a rendering directly, without waiting for rollouts, as when restoring a recovery point."""
    if rendering is not None or stack in draft.state.stack_states:
        version = 0 if rendering is None else find_newest_settings_version(draft.state, stack)
        stack_state.update(draft, stack, rendering=rendering, updates={}, rendered_settings=version)


def sync_rendering_with_rollouts(draft: Draft, stack: str) -> None:
    """Update the rendering for each rollout of a rendered spec that has completed or failed."""
    state, row = draft.state, draft.state.stack_states.get(stack)
    if row is None or row.rendering is None:
        return
    updates = {name: each for name, each in row.updates.items() if _is_rollout_running(state, each.deployment_id)}
    apps, unapplied = dict(row.rendering.apps), set(row.rendering.unapplied)
    for name in row.updates.keys() - updates.keys():
        update = row.updates[name]
        deployment = state.deployments.get(update.deployment_id)
        if deployment is not None and _app_kept_new_spec(deployment):
            apps[name] = update.spec
        else:
            fields = list_changed_fields(apps[name], update.spec)
            unapplied.add(failure := Unapplied(kind="update", service=name, name=", ".join(fields)))
            _correct_checkpoint(draft, stack, update, apps[name], failure)
    if updates != row.updates:
        rendering = replace(row.rendering, apps=apps, unapplied=tuple(sorted(unapplied)))
        stack_state.update(draft, stack, rendering=rendering, updates=updates)


def _correct_checkpoint(draft: Draft, stack: str, update: RenderedUpdate, kept: AppSpec, failure: Unapplied) -> None:
    """Record a failed update in the checkpoint of a later deploy, which has assumed that the update completes.

    After a rollback to that checkpoint, the spec that the app has kept would otherwise count as a manual change.
    """
    checkpoint, name = draft.state.last_deploys.get(stack), failure.service
    if draft.state.feature_level < CORRECTED_CHECKPOINTS or checkpoint is None or name in checkpoint.before.apps:
        return
    if (rendering := checkpoint.before.rendering) is not None and rendering.apps.get(name) == update.spec:
        unapplied = tuple(sorted({*rendering.unapplied, failure}))
        rendering = replace(rendering, apps=rendering.apps | {name: kept}, unapplied=unapplied)
        draft.put(replace(checkpoint, before=replace(checkpoint.before, rendering=rendering)))


def _app_kept_new_spec(deployment: Deployment) -> bool:
    """Return whether the app kept the deployment's new spec.

    The app keeps the spec if the deployment completed, or if it failed after promotion without a rollback, as a
    deployment of a one-shot app (one that runs to completion) does.
    """
    is_kept = deployment.status is DeploymentStatus.FAILED and deployment.promoted
    return is_kept or deployment.status is DeploymentStatus.COMPLETED


def _is_rollout_running(state: State, deployment_id: str) -> bool:
    deployment = state.deployments.get(deployment_id)
    return not (deployment is None or deployment.status.finished or deployment.status is DeploymentStatus.ROLLING_BACK)
