"""API views of network policies, with the containers that they select."""

from msgspec import Struct

from consensus.model.network_policy import EgressRule, IngressRule, NetworkPolicy, Selector
from consensus.model.node import ConditionKind
from consensus.store.state import State


class NetworkPolicyItem(Struct, frozen=True, kw_only=True):
    """A network policy.

    Attributes:
        containers: the containers that it currently selects.
        not_enforced_on: the nodes that do not fully enforce the policy. These are nodes with the condition
            ``no_isolation``, and nodes without the overlay network. Without the overlay, the policy applies only to
            connections to published ports. A node's `network` says why it has no overlay.
    """

    name: str
    namespace: str | None
    labels: dict[str, str]
    description: str
    selector: Selector
    ingress_rules: list[IngressRule]
    egress_rules: list[EgressRule]
    policy_types: list[str]
    encryption_required: bool
    traffic_logging: bool
    containers: list[str]
    not_enforced_on: list[str]


def _node_enforces_policies(state: State, node_id: str) -> bool:
    return state.filters_packets(node_id) and state.nodes[node_id].condition(ConditionKind.NO_ISOLATION) is None


def make_network_policy_item(state: State, policy: NetworkPolicy) -> NetworkPolicyItem:
    selector = policy.as_cluster_wide.selector
    selected = [task for task in state.list_tasks_matching_selector(selector) if task.wanted]
    nodes = {
        task.node_id
        for task in selected
        if task.node_id is not None and not _node_enforces_policies(state, task.node_id)
    }
    return NetworkPolicyItem(
        name=policy.name,
        namespace=policy.namespace,
        labels=policy.labels,
        description=policy.description,
        selector=policy.selector,
        ingress_rules=policy.ingress_rules,
        egress_rules=policy.egress_rules,
        policy_types=[each for each in ("ingress", "egress") if policy.denies_by_default(each)],
        encryption_required=policy.encryption_required,
        traffic_logging=policy.traffic_logging,
        containers=sorted(task.id for task in selected),
        not_enforced_on=sorted(nodes),
    )
