"""The run of reboots, and the copies that it must not lose. Pure."""

from __future__ import annotations

from consensus.model.node import NodeStatus
from consensus.model.reboot import RebootRun
from consensus.model.volume_group import VolumeGroup
from consensus.store.state import State


def find_reboot(state: State) -> RebootRun | None:
    """Return the present or the last run."""
    return next(iter(state.reboots.values()), None)


def find_running_reboot(state: State) -> RebootRun | None:
    run = find_reboot(state)
    return run if run is not None and run.status == "running" else None


def count_complete_copies(state: State, group: VolumeGroup) -> int:
    """Return how many ready nodes beside the writer have all of the group's data."""
    nodes = (state.nodes.get(mirror.node_id) for mirror in group.mirrors if mirror.current)
    return sum(node is not None and node.status is NodeStatus.READY for node in nodes)
