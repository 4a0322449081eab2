"""API views of floating IP addresses, including the status that each node reports for them."""

import enum
from collections.abc import Mapping, Sequence

from msgspec import Struct, field

from consensus.encoding.timestamp import format_utc
from consensus.model.alert import AlertKind
from consensus.model.floating_address import FloatingAddress
from consensus.model.node import Node, NodeStatus, format_node_ids
from consensus.queries.network.floating_addresses import is_preferred_holder, list_candidate_nodes
from consensus.store.state import State
from runtime.addresses.rpcs import AddressStatus


class NewAddressBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The request to create a floating IP address.

    Attributes:
        address: an unused IPv4 or IPv6 address in the nodes' subnet, or a floating IP in the cloud provider's account.
        node_selector: the labels that a node needs in order to hold the address.
        interface: the network interface. Defaults to the one whose subnet contains the address.
        provider: the name of the cloud provider that routes the address, or null on a LAN.
    """

    address: str
    node_selector: dict[str, str] = field(default_factory=dict)
    interface: str | None = None
    provider: str | None = None
    labels: dict[str, str] = field(default_factory=dict)


class AddressState(enum.StrEnum):
    HELD = "held"
    UNHELD = "unheld"
    CONTESTED = "contested"
    SUSPENDED = "suspended"
    UNKNOWN = "unknown"


class CandidateState(enum.StrEnum):
    HOLDING = "holding"
    STANDBY = "standby"
    DRAINED = "drained"
    UNFIT = "unfit"
    UNKNOWN = "unknown"


class AddressCandidate(Struct, frozen=True, kw_only=True):
    """A node that matches the node selector of a floating IP address.

    Attributes:
        state: a `standby` node can take over the address. A `drained` or `unfit` node takes it over only as a last
            resort, if at all.
        interface: the network interface on which the node has, or would have, the address.
        message: the reason for the state. For the node that holds the address, any problem that it reports.
    """

    node_id: str
    state: CandidateState
    interface: str | None
    message: str


class FloatingAddressItem(Struct, frozen=True, kw_only=True):
    """A floating IP address. Whichever node holds it serves domains, published ports and the API on it.

    Attributes:
        status: `held` by one node, `contested` by several, or `unheld`. It is `unknown` if only an unresponsive node
            could hold it, and `suspended` after a backup is restored, until the address is created again.
        holders: the nodes that currently report holding the address. In a cloud, this is the node that the provider
            last assigned the address to, if that node responds.
        message: the current problem, or why the address could not fail over.
        node_selector: the labels that a node needs in order to hold the address.
        interface: the network interface, or null for the one whose subnet contains the address.
        provider: the name of the cloud provider, or null on a LAN.
    """

    address: str
    status: AddressState
    holders: list[str]
    message: str
    node_selector: dict[str, str]
    interface: str | None
    provider: str | None
    labels: dict[str, str]
    created_at: str
    candidates: list[AddressCandidate]


def make_address_item(
    state: State, row: FloatingAddress, answers: Mapping[str, Mapping[str, AddressStatus]]
) -> FloatingAddressItem:
    """Return the view of a floating IP address.

    `answers` has the statuses from the nodes that responded, keyed by node ID and then by address.
    """
    if row.provider is None:
        holders = sorted(each for each in answers if answers[each].get(row.address, AddressStatus()).held)
    else:
        holders = [each for each in answers if each == row.assigned_to and not row.suspended]
    nodes = [node for node in list_candidate_nodes(state, row) if node.status is not NodeStatus.LEFT]
    candidates = [_describe_candidate(node, row, answers.get(node.id), holds=node.id in holders) for node in nodes]
    possible = [node.id for node in nodes] if row.provider is None else filter(None, [row.assigned_to])
    status, message = _summarise_address_status(
        row, holders, candidates, silent=[each for each in possible if each not in answers]
    )
    if row.wanted_at not in (None, row.assigned_to) and not row.suspended:
        message = f"moving to {row.wanted_at} at provider {row.provider}"
    if (alert := state.alerts.get(AlertKind.ADDRESS_STUCK.get_lifecycle_id(row.address))) is not None:
        message = alert.message.removeprefix(f"floating address {row.address}: ")
    return FloatingAddressItem(
        address=row.address,
        status=status,
        holders=holders,
        message=message,
        node_selector=row.node_selector,
        interface=row.interface,
        provider=row.provider,
        labels=row.labels,
        created_at=format_utc(row.created_at_s),
        candidates=candidates,
    )


def _describe_candidate(
    node: Node, row: FloatingAddress, answer: Mapping[str, AddressStatus] | None, *, holds: bool
) -> AddressCandidate:
    own = (answer or {}).get(row.address, AddressStatus())
    if answer is None:
        state, message = CandidateState.UNKNOWN, "the node does not respond"
    elif holds:
        state, message = CandidateState.HOLDING, own.problem
    elif not is_preferred_holder(node):
        state, message = CandidateState.DRAINED, "" if node.draining else "the node is in maintenance"
    elif own.problem:
        state, message = CandidateState.UNFIT, own.problem
    elif row.provider is None and row.address not in answer:
        state, message = CandidateState.UNKNOWN, "the node has not set the address up yet"
    else:
        state, message = CandidateState.STANDBY, ""
    return AddressCandidate(node_id=node.id, state=state, interface=own.interface or None, message=message)


def _summarise_address_status(
    row: FloatingAddress, holders: Sequence[str], candidates: Sequence[AddressCandidate], *, silent: Sequence[str]
) -> tuple[AddressState, str]:
    """Return the address's overall status and a message.

    `silent` lists the nodes that might hold the address but did not respond.
    """
    if row.suspended:
        return AddressState.SUSPENDED, "it comes from a backup; create it again once the original cluster is off"
    if len(holders) > 1:
        return (
            AddressState.CONTESTED,
            f"{format_node_ids(holders)} cannot reach each other; allow IP protocol 112 (VRRP)",
        )
    if holders:
        holding = (each for each in candidates if each.state is CandidateState.HOLDING)
        problems = [f"{each.node_id}: {each.message}" for each in holding if each.message]
        if not any(each.state is CandidateState.STANDBY for each in candidates):
            problems.append("no other node is ready to take it over")
        return AddressState.HELD, "; ".join(problems)
    if silent:
        return AddressState.UNKNOWN, f"no node that responds holds it; no response from {format_node_ids(silent)}"
    if not candidates:
        return AddressState.UNHELD, "no node matches its node selector"
    unfit = next((each for each in candidates if each.state is CandidateState.UNFIT), None)
    return AddressState.UNHELD, "no node has taken it yet" if unfit is None else f"{unfit.node_id}: {unfit.message}"
