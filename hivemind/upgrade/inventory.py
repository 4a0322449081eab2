"""Query all nodes for the version of Hivemind that they run, for cluster upgrades."""

from api.containers.fan_out import query_nodes
from consensus.raft import RaftNode
from consensus.replica.state_machine import StateMachine
from hivemind.installation.services import INSTALLATION, Installation
from hivemind.upgrade.plan import ClusterInventory
from runtime.container_access import NodeUnreachable
from runtime.peers.errors import PeerRefusal
from runtime.peers.rpc import NodeRpc


async def fetch_cluster_inventory(fsm: StateMachine, raft: RaftNode, nodes: NodeRpc) -> ClusterInventory:
    """Return the cluster's state and each node's installation.

    An unresponsive node causes no error, and is listed in the result's `silent` field.
    """

    async def ask(node_id: str) -> Installation | None:
        try:
            return await nodes.call(node_id, INSTALLATION, None)
        except NodeUnreachable as error:
            if isinstance(error.__cause__, PeerRefusal) and error.__cause__.code == "unknown_service":
                return None
            raise

    answers, problems = await query_nodes(fsm.state, None, ask)
    return ClusterInventory(
        state=fsm.state,
        leader=raft.leader_id,
        voters=raft.voters,
        installations=answers,
        silent={each.node_id: each.message for each in problems},
    )
