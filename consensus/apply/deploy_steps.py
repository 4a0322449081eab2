"""Records when each step of a stack deploy began. The containers that show it may be gone when the deploy is read."""

from typing import get_args

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.log.feature_levels import DEPLOY_STEPS
from consensus.model.pipeline_run import StartedStep
from consensus.model.stack_deploy import DeployStepName, StackDeployStatus
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.queries.stacks.deploy_steps import find_reached_step
from consensus.store import secondary_indexes
from consensus.store.tables import find_namespace

_ORDER = get_args(DeployStepName)


def record_deploy_steps(draft: Draft) -> None:
    """After an entry is applied, record the step that each affected deploy has reached, without bumping its version."""
    state = draft.state
    if state.feature_level < DEPLOY_STEPS or not state.list_terms(secondary_indexes.OPEN_DEPLOYS):
        return
    deploys = (state.stack_deploys.get(key) for table, key in draft.written if table == "stack_deploys")
    stacks = {row.stack for row in deploys if row is not None}
    for key in draft.touched_apps:
        stacks.add(find_namespace(state, "apps" if key in state.apps else "jobs", key) or "")
    for row in filter(None, [find_deploy_in_progress(state, stack) for stack in sorted(stacks)]):
        if row.steps and row.steps[-1].name == "check" and row.status is not StackDeployStatus.ROLLING_BACK:
            continue
        step = find_reached_step(state, row)
        # A replica that crashes does not take the deploy back to an earlier step.
        if not row.steps or _ORDER.index(step) > _ORDER.index(row.steps[-1].name):
            draft.put(replace(row, steps=(*row.steps, StartedStep(step, draft.time_s))))
