"""Applies commands that create and update network policies.

Each node enforces them from its copy of the cluster state.
"""

from consensus.apply import generic_rows
from consensus.apply.draft import Draft
from consensus.commands import CreateNetworkPolicy, UpdateNetworkPolicy
from consensus.model.network_policy import NetworkPolicy
from consensus.model.overlay_network import Encryption
from consensus.outcomes import AnyOutcome, Refusal, conflict, invalid


def create(draft: Draft, command: CreateNetworkPolicy) -> AnyOutcome:
    name = command.row.name
    if name in draft.state.network_policies:
        return conflict(f"network policy {name!r} already exists; PUT /security/network-policies/{name} replaces it")
    return _check_encryption(draft, command.row) or generic_rows.create(draft, command)


def update(draft: Draft, command: UpdateNetworkPolicy) -> AnyOutcome:
    if command.row.name in draft.state.network_policies and (refusal := _check_encryption(draft, command.row)):
        return refusal
    return generic_rows.update(draft, command)


def _check_encryption(draft: Draft, policy: NetworkPolicy) -> Refusal | None:
    cluster = draft.state.cluster
    if not policy.encryption_required or (cluster is not None and cluster.network.encryption is not Encryption.OFF):
        return None
    return invalid(
        "encryption_required: traffic between containers is not encrypted in this cluster, so that it cannot be"
        " required; turn it on with: hivemind overlay encrypt wireguard"
    )
