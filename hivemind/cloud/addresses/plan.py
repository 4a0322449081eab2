"""Decide which node should hold a cloud floating address, or explain why none can. Does no I/O.

An address moves only to a node with better `NodeFitness` than its holder, so it does not fail back when a node
recovers.
"""

import enum
import math
from collections.abc import Collection, Mapping

from msgspec import Struct

from consensus.model.floating_address import FloatingAddress
from consensus.model.node import ConditionKind, Node, NodeStatus
from consensus.model.overlay_network import in_ranges
from consensus.queries.network.floating_addresses import is_preferred_holder, list_candidate_nodes
from consensus.store.state import State
from hivemind.cloud.addresses.driver import CandidateHost, ProviderAddress
from hivemind.cloud.addresses.node_matching import NodeNetworkReport

RESTART_GRACE_S = 10.0
"""How long a node keeps its addresses while its daemon restarts. After that, its machine is probably rebooting."""
_MAX_REASONS = 3


class NodeFitness(enum.IntEnum):
    """How suitable a node is for serving an address. Lower is better."""

    FIT = 0
    UNWILLING = 1
    IMPAIRED = 2
    DOWN = 3


class AddressInventory(Struct, frozen=True, kw_only=True):
    """The provider's and the nodes' current information about one address.

    Attributes:
        machines: the nodes' machines at the provider, by node ID.
        reports: the reports of the nodes that responded, by node ID.
        holder: the machine that holds the address, if the provider lists it.
    """

    address: ProviderAddress
    machines: Mapping[str, CandidateHost]
    reports: Mapping[str, NodeNetworkReport]
    holder: CandidateHost | None = None


class AddressMoveDecision(Struct, frozen=True, kw_only=True):
    """The next step for an address.

    Attributes:
        holder: the node that holds the address now.
        target: the node to move it to, if any.
        problem: a message for users if something is wrong and the address does not move.
        is_served: whether the holder is up and receives the address's packets.
    """

    holder: str | None = None
    target: str | None = None
    problem: str = ""
    is_served: bool = False


def decide_address_move(
    state: State,
    row: FloatingAddress,
    survey: AddressInventory,
    wall_s: float,
    *,
    own_hosts: Collection[str] = (),
    failures: Mapping[str, int] | None = None,
) -> AddressMoveDecision:
    """Decide whether and where to move an address.

    Args:
        wall_s: the Unix time.
        own_hosts: the IDs of cluster machines that this leader has seen holding the address, or has moved it to.
        failures: the number of failed moves, by target node ID.
    """
    holder = _find_holder_node(state, row, survey, own_hosts)
    if holder is None and (stranger := _describe_foreign_holder(survey, own_hosts)):
        return AddressMoveDecision(
            problem=f"it is assigned to {stranger}; unassign it at the provider, so that a node can take it"
        )
    fitness = NodeFitness.DOWN
    if holder is not None and not survey.reports.get(holder, NodeNetworkReport()).problem:
        fitness = rate_node_fitness(row, state.nodes[holder], wall_s)
    is_served = fitness is not NodeFitness.DOWN

    others = [node for node in list_candidate_nodes(state, row) if node.id != holder]
    obstacles = {node.id: _find_move_blocker(state, row, survey, node) for node in others}
    able = [node for node in others if not obstacles[node.id]]
    if better := [node for node in able if rate_node_fitness(row, node, wall_s) < fitness]:
        failed = failures or {}
        # On a tie, prefer the recorded target, because a previous leader's move to it may still complete.
        target = min(
            better,
            key=lambda node: (failed.get(node.id, 0), rate_node_fitness(row, node, wall_s), node.id != row.wanted_at),
        )
        return AddressMoveDecision(holder=holder, target=target.id, is_served=is_served)
    if not is_served:
        own = survey.reports.get(holder or "", NodeNetworkReport()).problem
        reasons = {holder: own, **obstacles} if holder and own else obstacles
        return AddressMoveDecision(holder=holder, problem=f"no node can take it: {_join_reasons(reasons)}")
    # Unreachable nodes have their own alerts.
    ready = {node.id: obstacles[node.id] for node in others if node.status is NodeStatus.READY}
    problem = f"no other node could take it from {holder}: {_join_reasons(ready)}" if ready and not able else ""
    return AddressMoveDecision(holder=holder, problem=problem, is_served=True)


def explain_unusable_address(state: State, row: FloatingAddress, survey: AddressInventory) -> str:
    """Return why the cluster cannot adopt the address, or "" if it can."""
    network, host_id = survey.address.network, survey.address.host_id
    for other in _list_other_cloud_addresses(state, row):
        if network and in_ranges([network], other.address):
            return f"expected an address outside of {network}, which moves as a whole with {other.address}"
    if host_id and all(host.id != host_id for host in survey.machines.values()):
        return (
            f"expected an unused address, but {row.address} is assigned to {_describe_unknown_holder(survey)};"
            " unassign it at the provider first"
        )
    obstacles = {node.id: _find_move_blocker(state, row, survey, node) for node in list_candidate_nodes(state, row)}
    return f"no node can take {row.address}: {_join_reasons(obstacles)}" if all(obstacles.values()) else ""


def rate_node_fitness(row: FloatingAddress, node: Node, wall_s: float) -> NodeFitness:
    """Return the node's fitness, based only on the replicated state. `wall_s` is the Unix time."""
    if not node.tasks_count_as_alive or wall_s >= compute_restart_deadline_s(node):
        return NodeFitness.DOWN
    if node.condition(ConditionKind.DOMAINS_CLOSED) or not row.node_selector.items() <= node.all_labels.items():
        return NodeFitness.IMPAIRED
    return NodeFitness.FIT if is_preferred_holder(node) else NodeFitness.UNWILLING


def compute_restart_deadline_s(node: Node) -> float:
    """Return the Unix time at which a restarting node counts as down; infinity for other nodes."""
    return node.status_since_s + RESTART_GRACE_S if node.status is NodeStatus.RESTARTING else math.inf


def _find_holder_node(
    state: State, row: FloatingAddress, survey: AddressInventory, own_hosts: Collection[str]
) -> str | None:
    host_id = survey.address.host_id
    if not host_id:
        return None
    for node_id, host in sorted(survey.machines.items()):
        if host.id == host_id:
            return node_id
    # An unresponsive node cannot be matched to its machine, so guess from its private address or the last recorded
    # holder.
    known = {*survey.machines, *survey.reports}
    silent = [node for node_id, node in sorted(state.nodes.items()) if node_id not in known]
    private = () if survey.holder is None else survey.holder.private
    likely = [node.id for node in silent if node.facts.address in private]
    if not own_hosts or host_id in own_hosts:
        likely += [node.id for node in silent if node.id in (row.assigned_to, row.wanted_at)]
    return next(iter(likely), None)


def _describe_foreign_holder(survey: AddressInventory, own_hosts: Collection[str]) -> str:
    """Describe the machine outside the cluster that holds the address and may be using it, or return ""."""
    is_abandoned = survey.address.host_id in ("", *own_hosts) or (survey.holder and survey.holder.is_stopped)
    return "" if is_abandoned else _describe_unknown_holder(survey)


def _describe_unknown_holder(survey: AddressInventory) -> str:
    host_id, name = survey.address.host_id, "" if survey.holder is None else survey.holder.name
    return f"{f'{name} ({host_id})' if name else host_id}, which is not known as a node of this cluster"


def _find_move_blocker(state: State, row: FloatingAddress, survey: AddressInventory, node: Node) -> str:
    """Return why the address cannot move to the node, or "" if it can."""
    if node.status is not NodeStatus.READY:
        return f"its status is {node.status}"
    if node.id not in survey.reports:
        return "it does not respond"
    host = survey.machines.get(node.id)
    if host is None:
        return f"provider {row.provider} lists no machine with its public or hardware address"
    if host.displaced == node.facts.address:
        return f"it advertises {host.displaced}, which the floating address would replace; advertise a private address"
    report = survey.reports[node.id]
    if host.delivered_to and report.bound_to not in ("", host.delivered_to):
        return f"it listens only at {report.bound_to}, but packets arrive at {host.delivered_to}; set `bind` to 0.0.0.0"
    # Check the replicated state too, because the provider's response may predate another address's move.
    for other in _list_other_cloud_addresses(state, row) if survey.address.is_exclusive else ():
        if other.is_ipv6 == row.is_ipv6 and node.id in (other.assigned_to, other.wanted_at):
            return f"it has the floating address {other.address}, and its machine can have only one"
    return host.obstacle or report.problem


def _list_other_cloud_addresses(state: State, row: FloatingAddress) -> list[FloatingAddress]:
    others = (other for address, other in sorted(state.addresses.items()) if address != row.address)
    return [other for other in others if other.provider is not None and not other.suspended]


def _join_reasons(reasons: Mapping[str, str]) -> str:
    listed = [f"{node_id}: {reason}" for node_id, reason in reasons.items()]
    more = [f"and {len(listed) - _MAX_REASONS} more"] if listed[_MAX_REASONS:] else []
    return "; ".join([*listed[:_MAX_REASONS], *more]) or "no node has the labels of its selector"
