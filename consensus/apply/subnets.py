"""Allocates overlay network subnets to nodes. A node keeps its subnet until it is removed.

If the address ranges are exhausted, a node works without a subnet, and an alert stays raised until it gets one.
"""

import ipaddress

from msgspec.structs import replace

from consensus.apply import alert
from consensus.apply.draft import Draft
from consensus.commands import ExtendOverlay, RaiseAlert, ReportOverlay, ResolveAlert
from consensus.log.feature_levels import FIELDS_SINCE
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.model.node import Node
from consensus.model.overlay_network import Network, OverlayMode, iter_node_subnets, range_problem
from consensus.outcomes import AnyOutcome, Done, conflict, invalid, not_found

EXHAUSTED, EXHAUSTED6 = AlertKind.OVERLAY_EXHAUSTED, AlertKind.OVERLAY_EXHAUSTED_IPV6


def add_address_range(draft: Draft, command: ExtendOverlay) -> AnyOutcome:
    cluster = draft.state.cluster
    if cluster is None:
        return conflict("the cluster is not founded yet")
    if (":" in command.range) is not command.ipv6:
        return invalid(f"range: expected an IPv{6 if command.ipv6 else 4} range, got {command.range}")
    field = "ranges6" if command.ipv6 else "ranges"
    ranges = getattr(cluster.network, field)
    if (problem := range_problem(command.range, (*ranges, cluster.network.service_range))) is not None:
        return invalid(f"range: {problem}")
    grown = (*ranges, str(ipaddress.ip_network(command.range)))
    draft.put_cluster(replace(cluster, network=replace(cluster.network, **{field: grown})))
    allocate_subnets(draft)
    return Done()


def record_overlay_report(draft: Draft, command: ReportOverlay) -> AnyOutcome:
    node = draft.state.nodes.get(command.node_id)
    if node is None:
        return not_found("node", command.node_id)
    if command.boot_id != node.boot_id:
        return conflict(f"node {node.id!r} was started again meanwhile")
    draft.put_node(replace(node, overlay=command.report))
    return Done()


def allocate_subnets(draft: Draft) -> None:
    """Assign free subnets to the nodes that lack one, and raise or resolve the alerts about exhausted ranges."""
    network = Network() if draft.state.cluster is None else draft.state.cluster.network
    for field, ranges, kind, words in (
        ("subnet", network.ranges, EXHAUSTED, "got no subnet, and its containers are reached through published ports"),
        ("subnet6", network.ranges6, EXHAUSTED6, "got no IPv6 subnet, and its containers have IPv4"),
    ):
        lacking = _assign_free_subnets(draft, field, ranges) if ranges else []
        _update_range_exhausted_alert(draft, kind, lacking, words)


def _assign_free_subnets(draft: Draft, field: str, ranges: tuple[str, ...]) -> list[str]:
    """Assign free subnets, and return the ids of the nodes for which there was none."""
    lacking = sorted(node.id for node in draft.state.nodes.values() if _needs_subnet(node, field))
    if lacking:
        taken = {getattr(node, field) for node in draft.state.nodes.values()}
        free = (subnet for subnet in iter_node_subnets(ranges) if subnet not in taken)
        for node_id, subnet in zip(list(lacking), free, strict=False):
            draft.put_node(replace(draft.state.nodes[node_id], **{field: subnet}))
            lacking.remove(node_id)
    return lacking


def _needs_subnet(node: Node, field: str) -> bool:
    return getattr(node, field) is None and node.facts.overlay is not OverlayMode.OFF


def _update_range_exhausted_alert(draft: Draft, kind: AlertKind, lacking: list[str], words: str) -> None:
    alert_id = kind.get_lifecycle_id()
    is_raised = alert_id in draft.state.alerts
    if lacking and not is_raised:
        message = (
            f"the overlay's ranges are exhausted: {lacking[0]} {words} only; add a range with: hivemind overlay extend"
        )
        raised = Alert(
            id=alert_id,
            severity=Severity.WARNING,
            resource=f"node/{lacking[0]}",
            message=message,
            created_at_s=draft.time_s,
            kind=kind if draft.state.feature_level >= FIELDS_SINCE[Alert, "kind"] else None,
        )
        alert.raise_alert(draft, RaiseAlert(raised))
    elif is_raised and not lacking:
        alert.resolve(draft, ResolveAlert(alert_id))
