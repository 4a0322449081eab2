"""Finds the cluster's version upgrades by asking its nodes.

Only an upgrade's source node (the node that distributes the new version) knows its details, and old versions publish
nothing about it.
"""

from api.containers.fan_out import NodeProblem, call_service_on_nodes
from api.interfaces.upgrade import READ_UPGRADE, Upgrade, UpgradeStatus
from consensus.store.state import State
from runtime.peers.rpc import NodeRpc


async def list_upgrades(
    state: State, nodes: NodeRpc, source: str | None = None
) -> tuple[list[Upgrade], list[NodeProblem]]:
    """Return the last upgrade of node `source` or of every node, and the nodes that did not respond.

    Running upgrades come first, and then the most recent. Raises InvalidRequest if `source` is not a member.
    """
    answers, problems = await call_service_on_nodes(state, nodes, source, READ_UPGRADE, None)
    found = [answer.upgrade for answer in answers.values() if answer.upgrade is not None]
    found.sort(key=lambda upgrade: (upgrade.status is UpgradeStatus.RUNNING, upgrade.started_at), reverse=True)
    return found, problems


async def find_running_upgrade(state: State, nodes: NodeRpc, *, besides: str | None = None) -> Upgrade | None:
    """Return a running upgrade from any node that responds, ignoring the upgrade with the ID `besides`."""
    found, _ = await list_upgrades(state, nodes)
    return next((each for each in found if each.status is UpgradeStatus.RUNNING and each.id != besides), None)
