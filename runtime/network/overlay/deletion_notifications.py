"""Recognize the kernel's netlink notifications that may mean that part of the overlay network was deleted.

Starting a container causes a dozen notifications that do not concern the overlay, and rereading the kernel's state
takes a few milliseconds of CPU. So only deletions trigger a repair, and new rules that may restrict published ports or
precede their marking. Other additions are found by the next periodic check. This module does no I/O.

Message layouts: rtnetlink(7), linux/netfilter/nfnetlink.h, linux/netfilter/nf_tables.h.
"""

from collections.abc import Callable

from runtime.network.netlink_messages import parse_attributes, parse_messages
from runtime.network.overlay.iptables_rules import OWN_CHAINS
from runtime.network.overlay.kernel_state import ROUTE_PROTOCOL
from runtime.network.overlay.plan import BRIDGE, VXLAN, WIREGUARD
from runtime.network.rtnetlink import (
    ADDRESS,
    LINK,
    LINK_IS_UP,
    LINK_NAME,
    LINK_SCOPE,
    NEIGHBOUR,
    PERMANENT,
    ROUTE,
)

LINKS = frozenset({BRIDGE, VXLAN, WIREGUARD})
CHAINS = frozenset({*OWN_CHAINS, "DOCKER-USER", "FORWARD", "INPUT", "POSTROUTING"})
"""The chains that contain the overlay's rules, or jumps to them."""

_NFTABLES_HEADER_BYTES = 4

_NEW_LINK, _DELETE_LINK, _DELETE_ADDRESS, _DELETE_ROUTE, _DELETE_NEIGHBOUR = 16, 17, 21, 25, 29

_NFTABLES = 10 << 8
_DELETE_TABLE, _NEW_CHAIN, _DELETE_CHAIN, _NEW_RULE, _DELETE_RULE = (_NFTABLES | kind for kind in (2, 3, 5, 6, 8))
_CHAIN_NAME, _CHAIN_OF_RULE = 3, 2


def reports_link_or_route_deletion(datagram: bytes, name_of: Callable[[int], str | None]) -> bool:
    """Return whether an rtnetlink datagram reports the loss of an overlay link, address, route or neighbour.

    `name_of` maps a link index to the link's name, or to None.
    """
    return any(_is_loss_of_link(kind, body, name_of) for kind, body in parse_messages(datagram))


def reports_rule_deletion(datagram: bytes) -> bool:
    """Return whether an nftables datagram reports a change that may have removed or outdated the overlay's rules."""
    return any(_is_loss_of_rule(kind, body) for kind, body in parse_messages(datagram))


def _is_loss_of_link(kind: int, body: bytes, name_of: Callable[[int], str | None]) -> bool:
    if kind in (_NEW_LINK, _DELETE_LINK) and len(body) >= LINK.size:
        *_, flags, _ = LINK.unpack_from(body)
        is_of_overlay = _find_text_attribute(body[LINK.size :], LINK_NAME) in LINKS
        return is_of_overlay and (kind == _DELETE_LINK or not flags & LINK_IS_UP)
    if kind == _DELETE_ADDRESS and len(body) >= ADDRESS.size:
        *_, scope, _ = ADDRESS.unpack_from(body)
        return bool(scope != LINK_SCOPE)
    if kind == _DELETE_ROUTE and len(body) >= ROUTE.size:
        return bool(ROUTE.unpack_from(body)[5] == ROUTE_PROTOCOL)
    if kind == _DELETE_NEIGHBOUR and len(body) >= NEIGHBOUR.size:
        _, _, index, state, _, _ = NEIGHBOUR.unpack_from(body)
        return bool(state & PERMANENT) and name_of(index) == VXLAN
    return False


def _is_loss_of_rule(kind: int, body: bytes) -> bool:
    fields = body[_NFTABLES_HEADER_BYTES:]
    if kind in (_NEW_CHAIN, _DELETE_CHAIN):
        # A new chain may have the policy DROP, as Docker sets it for FORWARD.
        return _find_text_attribute(fields, _CHAIN_NAME) in CHAINS
    if kind == _NEW_RULE:
        return _find_text_attribute(fields, _CHAIN_OF_RULE) in ("DOCKER-USER", "FORWARD", "INPUT")
    return kind == _DELETE_TABLE or (kind == _DELETE_RULE and _find_text_attribute(fields, _CHAIN_OF_RULE) in CHAINS)


def _find_text_attribute(data: bytes, wanted: int) -> str | None:
    """Return the string attribute of type `wanted`, or None."""
    text = next((value for kind, value in parse_attributes(data) if kind == wanted), None)
    return None if text is None else text.rstrip(b"\0").decode(errors="replace")
