"""Raft commands that create, update and delete network policies."""

from msgspec import field

from consensus.commands.base import CreateRow, DeleteRow, UpdateRow
from consensus.model.network_policy import NetworkPolicy


class CreateNetworkPolicy(CreateRow[NetworkPolicy], frozen=True):
    row: NetworkPolicy = field(name="policy")


class UpdateNetworkPolicy(UpdateRow[NetworkPolicy], frozen=True):
    row: NetworkPolicy = field(name="policy")


class DeleteNetworkPolicy(DeleteRow[NetworkPolicy], frozen=True):
    pass
