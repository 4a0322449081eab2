"""Fallbacks that infer a stack's current deploy and migration state the way version 0.6.0 did.

`StackState` now records this information. Use these functions only where no such record exists: for log entries and
clusters below feature level 7, and for their recovery points.
"""

import math

from consensus.model.app import App
from consensus.model.deployment import DeploymentStatus
from consensus.model.namespace import strip_namespace
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.queries.deploys.stack_deploys import list_deploys
from consensus.store import secondary_indexes
from consensus.store.state import State


def infer_current_deploy(state: State, stack: str) -> StackDeploy | None:
    """Return the newest successful deploy, taking restores into account.

    If a restore or its undo came after that deploy, the search continues from the time of the restored data.
    """
    good = [each for each in list_deploys(state, stack) if each.status is StackDeployStatus.SUCCEEDED]
    own = ("", state.cluster.id, *state.cluster.earlier_ids) if state.cluster else ("",)
    restores = (state.restores[key] for key in state.get_indexed_keys(secondary_indexes.RESTORES_BY_STACK, stack))
    until_s = math.inf
    for row in sorted(restores, key=lambda row: -row.number):
        keeps_code = row.kind == "cluster" and any(each.until_s for each in row.volumes)
        if not good or row.swapped_at_s is None or keeps_code:
            continue
        if (good[-1].finished_at_s or 0.0) <= row.swapped_at_s < until_s:
            until_s = row.source.at_s if row.source.incarnation in own else -math.inf
            good = [each for each in good if (each.finished_at_s or 0.0) <= until_s]
    return good[-1] if good else None


def infer_migrations_done(state: State, stack: str, app: App | None, revision: int) -> bool:
    """Return whether a service is at a version that a rollback restored, so its migrations are already done."""
    is_update = app is not None and revision != app.revision
    if app is not None and not is_update and _is_rolling_back_to_serving(state, app):
        return True
    rows = list_deploys(state, stack)
    # A new revision counts as restored only if the rollback itself created it.
    return bool(rows) and rows[-1].rollback_changes is not None and not (is_update and rows[-1].status.is_final)


def _is_rolling_back_to_serving(state: State, app: App) -> bool:
    """Return whether the app is rolling back to a version that was serving before its stack's running deploy."""
    deployment = state.find_active_deployment(app)
    if deployment is None or deployment.status is not DeploymentStatus.ROLLING_BACK:
        return False
    rows = (
        state.stack_deploys[key] for key in state.get_indexed_keys(secondary_indexes.OPEN_DEPLOYS, app.spec.namespace)
    )
    return any(strip_namespace(app.name) not in row.down for row in rows)
