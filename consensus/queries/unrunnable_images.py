"""Finds images that no node's engine can run, so that a deploy does not wait for them."""

from consensus.model.node import NodeStatus
from consensus.model.process_engine_support import PROCESS, explain_unsupported_image
from consensus.model.workload import WorkloadSpec
from consensus.store.state import State


def explain_unrunnable_image(state: State, spec: WorkloadSpec) -> str:
    """Return an error message if `spec` needs Docker or Podman but all nodes use the process engine, or else ""."""
    engines = {node.facts.engine for node in state.nodes.values() if node.status is not NodeStatus.LEFT}
    return explain_unsupported_image(spec) if engines == {PROCESS} else ""
