"""Words the progress of a deploy's services as sentences for people."""

from api.views.deployment import describe_rollout_step
from consensus.model.app import App
from consensus.model.deployment import DeploymentStatus
from consensus.model.namespace import strip_namespace
from consensus.model.stack_deploy import StackDeploy
from consensus.queries.apps.dependencies import get_next_revision, list_unmet_dependencies
from consensus.queries.deploys.stack_deploys import find_row_by_name, list_desired_replicas
from consensus.queries.rollouts.rollout_progress import measure_progress
from consensus.queries.stacks.deploy_progress import ServiceProgress
from consensus.store.state import State


def summarize_service_progress(state: State, row: StackDeploy, seen: ServiceProgress, text: str, now_s: float) -> str:
    """Return a sentence on what a service is doing. `text` is its full message, which is quoted as a last resort."""
    name, is_migration = seen.name, seen.name in row.migrations
    subject = f"The migration {name}" if is_migration else name
    if seen.state in ("failed", "paused"):
        return _explain(f"{subject} has failed" if seen.state == "failed" else f"The update of {name} is paused", text)
    app = find_row_by_name(state, "apps", row.stack, name) if (seen.kind, seen.state) == ("app", "waiting") else None
    if app is not None and (awaited := _list_awaited_services(state, app)):
        return f"{subject} waits for {' and '.join(awaited)}."
    rollout = state.deployments.get(seen.deployment_id)
    if app is not None and rollout is not None and rollout.status is DeploymentStatus.IN_PROGRESS:
        step = describe_rollout_step(state, app, rollout, measure_progress(state, app, rollout, now_s))
        if step.phase == "watching" and not is_migration:
            return _explain(f"{name} is up, and is being watched for failures", step.obstacle)
        if step.phase is not None:
            counts = f" ({seen.ready} of {seen.wanted} replicas ready)" * (seen.wanted > 1)
            return _explain(f"{subject} is {'running' if is_migration else 'starting'}{counts}", step.obstacle)
    elif seen.activity or not text:
        return f"{subject} {'has' if seen.activity == 'completed' else 'is'} {seen.activity or 'starting'}."
    return _explain(f"{subject} is not ready yet", text[0].lower() + text[1:] if text[1:2].islower() else text)


def _explain(fact: str, reason: str) -> str:
    return f"{fact}: {reason}." if reason else f"{fact}."


def _list_awaited_services(state: State, app: App) -> list[str]:
    """Return the dependencies that keep the app's next version from starting."""
    revision = get_next_revision(state, app)
    if any(task.node_id and task.revision == revision for task in list_desired_replicas(state, app)):
        return []
    return [strip_namespace(each.name) for each in list_unmet_dependencies(state, app.name, revision)]
