"""Which workloads depend on the packet rules of their node. Pure."""

from __future__ import annotations

from consensus.model.app_spec import AppSpec
from consensus.model.namespace import short
from consensus.state import State


def needs_isolation(state: State, app: str, spec: AppSpec) -> bool:
    """Whether networks, the tenant or a network policy restrict the replicas of `app` that have `spec`."""
    isolation = state.isolation_of(spec)
    if isolation is None:
        return False
    labels = {"app": short(app), **spec.labels}
    return isolation.restricts or any(
        policy.selector.within(policy.namespace).selects(labels, spec.namespace)
        for policy in state.network_policies.values()
    )
