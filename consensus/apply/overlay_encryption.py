"""Applies the command that turns encryption of the overlay network on or off.

It can be enabled only if every node supports it, and disabled only if no network policy requires it.
"""

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import EncryptOverlay
from consensus.model.node import Node, NodeStatus
from consensus.model.overlay_network import Encryption, OverlayMode
from consensus.outcomes import AnyOutcome, Done, conflict


def set_overlay_encryption(draft: Draft, command: EncryptOverlay) -> AnyOutcome:
    cluster = draft.state.cluster
    if cluster is None:
        return conflict("the cluster is not founded yet")
    reason = (
        _explain_required(draft)
        if command.encryption is Encryption.OFF
        else _explain_cannot_encrypt(draft, command.encryption)
    )
    if reason is not None:
        return conflict(reason)
    draft.put_cluster(replace(cluster, network=replace(cluster.network, encryption=command.encryption)))
    return Done()


def _explain_required(draft: Draft) -> str | None:
    """Return why encryption must stay enabled, or None."""
    requiring = sorted(name for name, policy in draft.state.network_policies.items() if policy.encryption_required)
    if not requiring:
        return None
    return f"network policy {requiring[0]!r} has encryption_required: change or delete it first"


def _explain_cannot_encrypt(draft: Draft, encryption: Encryption) -> str | None:
    """Return why encryption cannot be enabled, or None."""
    for node in sorted(draft.state.nodes.values(), key=lambda node: node.id):
        reason = _explain_node_cannot_encrypt(node, encryption)
        if reason is not None:
            return f"node {node.id!r} cannot encrypt: {reason}"
    return None


def _explain_node_cannot_encrypt(node: Node, encryption: Encryption) -> str | None:
    if node.facts.overlay is OverlayMode.OFF or node.status is not NodeStatus.READY:
        # A node that returns later and cannot encrypt reports a degraded overlay.
        return None
    if not node.facts.overlay_key:
        return "it has no key; upgrade it"
    if node.overlay is None:
        return "its daemon is starting and has not reported its capabilities; try again"
    capability = node.overlay.capability(encryption.value)
    if capability is None:
        return "it has not reported its capabilities; upgrade it"
    return None if capability.available else capability.detail
