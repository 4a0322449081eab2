"""Applies commands for floating IP addresses, which move between nodes by VRRP or a cloud provider."""

import ipaddress

from msgspec.structs import replace

from consensus.apply import generic_rows
from consensus.apply.draft import Draft
from consensus.commands import AnnounceHolder, AssignAddress, CreateAddress
from consensus.model.event import EventType
from consensus.model.floating_address import MAX_ROUTER_ID, FloatingAddress
from consensus.outcomes import AnyOutcome, Done, conflict, not_found
from consensus.queries.network.floating_addresses import check_new_address
from consensus.store.state import State


def create(draft: Draft, command: CreateAddress) -> AnyOutcome:
    row = command.row
    if refusal := check_new_address(draft.state, row):
        return refusal
    if row.address in draft.state.addresses:
        draft.delete(FloatingAddress, row.address)
    router_id = 0 if row.provider else _choose_vrrp_router_id(draft.state, row.address)
    if router_id is None:
        return conflict(f"address: the cluster has {MAX_ROUTER_ID} floating addresses on LANs, which is VRRP's limit")
    row = replace(
        row,
        router_id=router_id,
        assigned_to=None,
        wanted_at=None,
        announced_at=None,
        suspended=False,
        created_at_s=draft.time_s,
    )
    return generic_rows.create(draft, CreateAddress(row))


def _choose_vrrp_router_id(state: State, address: str) -> int | None:
    """Return a free VRRP router id, or None if all are taken.

    Prefers the address's last byte, which other routers on the same LAN are unlikely to use.
    """
    taken = {row.router_id for row in state.addresses.values()}
    first = ipaddress.ip_address(address).packed[-1] or 1
    ids = (*range(first, MAX_ROUTER_ID + 1), *range(1, first))
    return next((each for each in ids if each not in taken), None)


def assign_address_to_node(draft: Draft, command: AssignAddress) -> AnyOutcome:
    row = draft.state.addresses.get(command.address)
    if row is None or row.provider is None or row.suspended:
        return not_found("floating address", command.address)
    for node_id in (command.assigned_to, command.wanted_at):
        if node_id is not None and node_id not in draft.state.nodes:
            return not_found("node", node_id)
    draft.put(replace(row, assigned_to=command.assigned_to, wanted_at=command.wanted_at))
    if command.assigned_to not in (None, row.assigned_to):
        _emit_address_moved(draft, row.address, command.assigned_to)
    return Done()


def record_vrrp_holder(draft: Draft, command: AnnounceHolder) -> AnyOutcome:
    row = draft.state.addresses.get(command.address)
    if row is None or row.provider is not None:
        return not_found("floating address", command.address)
    if command.node_id not in draft.state.nodes:
        return not_found("node", command.node_id)
    if row.announced_at != command.node_id:
        draft.put(replace(row, announced_at=command.node_id))
        _emit_address_moved(draft, row.address, command.node_id)
    return Done()


def _emit_address_moved(draft: Draft, address: str, node_id: str | None) -> None:
    draft.emit_event(EventType.ADDRESS_MOVED, [f"address/{address}", f"node/{node_id}"], name=address, node_id=node_id)


def release_addresses_of_node(draft: Draft, node_id: str) -> None:
    for _, row in sorted(draft.state.addresses.items()):
        if row.announced_at == node_id:
            draft.put(replace(row, announced_at=None))
        elif node_id in (row.assigned_to, row.wanted_at):
            assigned_to, wanted_at = (None if each == node_id else each for each in (row.assigned_to, row.wanted_at))
            draft.put(replace(row, assigned_to=assigned_to, wanted_at=wanted_at))


def suspend_all_addresses(draft: Draft) -> None:
    """Suspend all floating addresses after the cluster is restored from a backup.

    This keeps the restored cluster from taking the addresses of the original cluster, which may still be running.
    """
    for _, row in sorted(draft.state.addresses.items()):
        draft.put(replace(row, suspended=True))
