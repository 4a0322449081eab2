"""Plans deployment hooks: decides whether a deployment must start or await one, and prunes old hook runs."""

from consensus.commands import ForgetRuns
from consensus.model.deployment import Deployment, DeploymentAction
from consensus.model.job_run import JobRunStatus
from consensus.store.state import State

KEPT_DEPLOYMENTS = 5
"""Number of finished deployments per app whose hook runs, and thus their logs, are kept."""

Advance = tuple[DeploymentAction, str]
"""A deployment's next transition, and its message."""


def decide_transition_from_hook(state: State, deployment: Deployment, name: str, then: Advance) -> Advance | None:
    """Return a deployment's next transition, given the state of the hook `name`.

    Return `then` if the hook has succeeded or does not exist, and None while the hook runs. If the hook must start or
    has failed, return the transition for that case.
    """
    hooks = deployment.strategy.hooks
    if hooks is None or hooks.get_by_name(name) is None or name in deployment.skipped_hooks:
        return then
    run_id = deployment.find_hook_run_id(name)
    if run_id is None:
        return DeploymentAction.HOOK, f"the {name} hook runs"
    run = state.runs.get(run_id)
    if run is None or run.status is JobRunStatus.SUCCEEDED:
        return then
    if not run.status.finished:
        return None
    failure = f"the {name} hook failed: {run.message}"
    if name == "rollback":
        return then[0], f"{then[1]}; {failure}"
    return then if deployment.strategy.failure_action == "continue" else (DeploymentAction.FAIL, failure)


def plan_hook_run_pruning(state: State) -> list[ForgetRuns]:
    """Return a command that prunes the hook runs of all but each app's newest `KEPT_DEPLOYMENTS` deployments."""
    by_app: dict[str, list[Deployment]] = {}
    stale: list[str] = []
    for owner in state.run_ids_by_owner:
        deployment = state.deployments.get(owner)
        if deployment is None:
            if owner.startswith("deployment-") and owner not in state.jobs:
                stale.append(owner)
        elif deployment.status.finished:
            by_app.setdefault(deployment.app, []).append(deployment)
    for deployments in by_app.values():
        deployments.sort(key=lambda each: (-each.created_index, -each.created_at_s, each.id))
        stale += (deployment.id for deployment in deployments[KEPT_DEPLOYMENTS:])
    run_ids = sorted(run.id for owner in stale for run in state.list_runs(owner) if run.status.finished)
    return [ForgetRuns(run_ids)] if run_ids else []
