"""Finds upgrades of the cluster. Only the source of one knows its details, and old versions publish nothing."""

from __future__ import annotations

from api.containers.each_node import NodeProblem, call_nodes
from api.interfaces.upgrade import READ_UPGRADE, Upgrade, UpgradeStatus
from consensus.store.state import State
from runtime.peers.nodes import Nodes


async def list_upgrades(
    state: State, nodes: Nodes, source: str | None = None
) -> tuple[list[Upgrade], list[NodeProblem]]:
    """Return the last upgrade of one node or of each, running and later ones first, and the nodes without an answer.

    Raises InvalidRequest if `source` is no member.
    """
    answers, problems = await call_nodes(state, nodes, source, READ_UPGRADE, None)
    found = [answer.upgrade for answer in answers.values() if answer.upgrade is not None]
    found.sort(key=lambda upgrade: (upgrade.status is UpgradeStatus.RUNNING, upgrade.started_at), reverse=True)
    return found, problems


async def find_running_upgrade(state: State, nodes: Nodes, *, besides: str | None = None) -> Upgrade | None:
    """Return an upgrade that runs at a node that answers. `besides` is the id of one to ignore."""
    found, _ = await list_upgrades(state, nodes)
    return next((each for each in found if each.status is UpgradeStatus.RUNNING and each.id != besides), None)
