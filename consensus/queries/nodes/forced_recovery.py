"""Finds the nodes that a forced recovery (`admin recover`) has left behind."""

from consensus.store.state import State


def has_not_rejoined_since_recovery(state: State, node_id: str) -> bool:
    """Return whether the cluster was recovered, and the node's daemon has not announced a start since.

    A daemon announces its start only once it has caught up, which a node with discarded entries never does.
    """
    node, cluster = state.nodes.get(node_id), state.cluster
    return node is not None and cluster is not None and cluster.boots_before_recovery.get(node_id) == node.boot_id
