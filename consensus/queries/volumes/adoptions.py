"""Queries about adoptions, in which a stack takes over a running Docker Compose project and its data."""

from consensus.model.app_spec import STACK_LABEL
from consensus.model.compose_adoption import AdoptedProject, Adoption, AdoptionStage
from consensus.model.sizes_and_durations import format_size
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.queries.volumes.copy_records import is_member
from consensus.store import secondary_indexes
from consensus.store.state import State


def find_adoption_in_progress(state: State, stack: str) -> Adoption | None:
    """Return the stack's adoption in progress, or None.

    An adoption is in progress until it has switched the traffic or restored the compose project, or its node is gone.
    """
    for key in state.get_indexed_keys(secondary_indexes.UNSWITCHED_ADOPTIONS, stack):
        adoption = state.stack_deploys[key].adoption
        if adoption is not None and adoption.is_open and is_member(state, adoption.node_id):
            return adoption
    return None


def list_adopting_deploys(state: State, node_id: str) -> list[StackDeploy]:
    """Return the deploys with an adoption in progress on the node."""
    return [state.stack_deploys[key] for key in state.find(secondary_indexes.OPEN_ADOPTIONS_BY_NODE, node_id)]


def map_adopted_projects(state: State) -> dict[str, AdoptedProject]:
    """Return the compose projects that stacks have taken over, by stack.

    Only stacks that still have services, and projects whose node is still a member, are included.
    """
    # Below feature level 8, only the deploy recorded an adoption.
    rows = (state.stack_deploys[key] for key in state.find(secondary_indexes.SWITCHED_ADOPTIONS, ""))
    found = {row.stack: AdoptedProject(name=row.stack, node_id=row.adoption.node_id) for row in rows if row.adoption}
    found |= {
        key: it for key in state.find(secondary_indexes.ADOPTED_STACKS, "") if (it := state.stack_states[key].adopted)
    }
    return {key: it for key, it in found.items() if has_services(state, key) and is_member(state, it.node_id)}


def has_services(state: State, stack: str) -> bool:
    return bool(
        state.get_indexed_keys(secondary_indexes.APPS_BY_STACK, stack)
        or state.get_indexed_keys(secondary_indexes.JOBS_BY_STACK, stack)
    )


def explain_block_by_adoption(state: State, stack: str) -> str:
    """Return an error message if an adoption in progress blocks changes to the stack, otherwise ""."""
    if find_adoption_in_progress(state, stack) is None:
        return ""
    return (
        f"stack {stack!r} is adopting its compose project: wait for that with `hivemind stack wait {stack}`, or cancel"
        f" it with `hivemind stack cancel {stack}`"
    )


def is_deploy_over_or_rolling_back(row: StackDeploy) -> bool:
    return row.status is StackDeployStatus.ROLLING_BACK or row.status.is_final


def may_restart_compose_project(state: State, stack: str, node_id: str) -> bool:
    """Return whether the original compose project can be restarted, because the stack's containers are gone.

    While they exist, they may hold the project's ports and write to its paths.
    """
    if has_services(state, stack):
        return False
    tasks = (state.tasks[key] for key in state.task_ids_by_node.get(node_id, ()))
    specs = (state.specs[task.app, task.revision] for task in tasks if not task.is_finished_job_attempt)
    return not any(spec.namespace == stack == spec.labels.get(STACK_LABEL) for spec in specs)


def describe_awaited_step(row: StackDeploy) -> str:
    """Describe the adoption step that a deploy is waiting for on the project's node, or return ""."""
    adoption = row.adoption
    if adoption is None or not adoption.is_open:
        return ""
    if is_deploy_over_or_rolling_back(row):
        return f"node {adoption.node_id} to restart the compose project"
    if adoption.stage is AdoptionStage.STOPPING:
        return f"node {adoption.node_id} to stop the compose project and copy the last changes"
    if adoption.stage is not AdoptionStage.COPYING:
        return ""
    sizes = f" ({format_size(adoption.copied_bytes)} of {format_size(adoption.total_bytes)})"
    step = f"node {adoption.node_id} to copy the data while the compose project runs"
    return step + sizes if adoption.total_bytes else step
