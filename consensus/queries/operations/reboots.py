"""Queries for rolling reboots: the current run, and how many volume copies are available."""

from consensus.model.node import NodeStatus
from consensus.model.rolling_reboot import RebootRun
from consensus.model.volume_group import VolumeGroup
from consensus.store.state import State


def find_latest_reboot(state: State) -> RebootRun | None:
    """Return the current or most recent rolling reboot, or None."""
    return next(iter(state.reboots.values()), None)


def find_running_reboot(state: State) -> RebootRun | None:
    run = find_latest_reboot(state)
    return run if run is not None and run.status == "running" else None


def count_complete_mirrors(state: State, group: VolumeGroup) -> int:
    """Return how many ready nodes other than the writer have a complete copy of the volume group."""
    nodes = (state.nodes.get(mirror.node_id) for mirror in group.mirrors if mirror.current)
    return sum(node is not None and node.status is NodeStatus.READY for node in nodes)
