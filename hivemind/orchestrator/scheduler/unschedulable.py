"""Detects unschedulable tasks: tasks that no node could run even if it were empty, so waiting won't help."""

from consensus.model.app import App
from consensus.model.node import NodeStatus
from consensus.model.scheduler_settings import SchedulerSettings
from consensus.model.setting import read_settings_section
from consensus.queries.unrunnable_images import explain_unrunnable_image
from consensus.store.state import State
from hivemind.orchestrator.scheduler.capacity import CandidateNode, ReservedResources
from hivemind.orchestrator.scheduler.filters import (
    EngineSupportsSettings,
    Filter,
    FitsResourceLimits,
    HasDevices,
    HasFreeCpu,
    HasFreeMemory,
    SupportsImageArchitecture,
    explain_no_node_fits,
)
from hivemind.orchestrator.scheduler.task_requirements import TaskRequirements


def explain_unschedulable(state: State, app: App, revision: int) -> str:
    """Explain why no node could ever run a task of `revision`.

    Return "" if a node could run the task if it were empty, or if there are no nodes yet.
    """
    if why := explain_unrunnable_image(state, state.specs[app.name, revision]):
        return why
    demand = TaskRequirements.from_spec(
        state.specs[app.name, revision], frozenset(), architecture=app.architectures.get(revision, "")
    )
    filters: list[Filter] = [
        FitsResourceLimits(demand.cpu_limit, demand.memory_limit_bytes),
        *([SupportsImageArchitecture(demand.architectures)] if demand.architectures else []),
        *([EngineSupportsSettings(demand.process_lacks)] if demand.process_lacks else []),
        *([HasDevices(demand.devices)] if demand.devices else []),
        HasFreeCpu(demand.cpu),
        HasFreeMemory(demand.memory_bytes),
    ]
    settings = read_settings_section(state.settings, SchedulerSettings)
    candidates = [
        CandidateNode(node, ReservedResources(), settings)
        for node in state.nodes.values()
        if node.status is not NodeStatus.LEFT
    ]
    if any(all(rule.accepts_node(candidate) for rule in filters) for candidate in candidates):
        return ""
    return explain_no_node_fits(candidates, filters) if candidates else ""
