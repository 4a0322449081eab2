"""Raises the cluster's feature level, enabling new features, once all nodes' versions support it."""

from consensus.commands import RaiseFeatureLevel
from consensus.store.state import State


def plan_feature_level_raise(state: State) -> list[RaiseFeatureLevel]:
    """Return a command to raise the level if all nodes support a higher one.

    Lost nodes count too, because they may come back with the old version.
    """
    known = min((node.facts.feature_level for node in state.nodes.values()), default=0)
    return [RaiseFeatureLevel(known)] if state.cluster is not None and known > state.feature_level else []
