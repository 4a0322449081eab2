"""API routes for the overlay network between containers: view it, add address ranges and set encryption."""

from msgspec import Struct

from api.dispatch.call import Call
from api.http.errors import InvalidRequest
from api.http.responses import Message, Response
from api.resources.route import Route
from api.views.overlay import OverlayView, make_overlay_view
from consensus.authorization.access import Access
from consensus.commands import EncryptOverlay, ExtendOverlay
from consensus.model.overlay_network import Encryption, in_ranges
from consensus.store.state import State


class RangeBody(Struct, frozen=True, forbid_unknown_fields=True):
    range: str


class OverlayBody(Struct, frozen=True, forbid_unknown_fields=True):
    encryption: Encryption


async def get_overlay(call: Call) -> Response:
    """Get the overlay network, which connects the containers of all nodes."""
    return Response(make_overlay_view(call.state, call.deps.cluster.members()))


async def add_range(call: Call) -> Response:
    """Add an address range to the overlay network, to make room for more nodes."""
    body = await call.decode_body(RangeBody)
    _reject_range_with_node_address(call.state, body.range)
    await call.propose(ExtendOverlay(range=body.range, ipv6=":" in body.range))
    return Response(Message(name=body.range, message="Range added successfully"), status=201)


def _reject_range_with_node_address(state: State, text: str) -> None:
    """Raise InvalidRequest if the address range `text` contains the address of a node.

    A container subnet in that range could make the node unreachable, and ranges cannot be removed once added.
    """
    for node in state.nodes.values():
        try:
            inside = in_ranges([text], node.facts.address)
        except ValueError:
            # The range is invalid, which `ExtendOverlay` reports in detail, or the node's address is a host name.
            continue
        if inside:
            raise InvalidRequest(f"range: {text} has the address of node {node.id}, {node.facts.address}")


async def encrypt(call: Call) -> Response:
    """Set the encryption of traffic between nodes to `wireguard` or `off`."""
    body = await call.decode_body(OverlayBody)
    await call.propose(EncryptOverlay(encryption=body.encryption))
    return Response(Message(name=body.encryption.value, message="Overlay updated successfully"))


ROUTES = (
    Route(
        method="GET",
        path="/overlay",
        access=Access.VIEW,
        permission="cluster:read",
        handler=get_overlay,
        answer=OverlayView,
    ),
    Route(
        method="PUT",
        path="/overlay",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=encrypt,
        body=OverlayBody,
        answer=Message,
    ),
    Route(
        method="POST",
        path="/overlay/ranges",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=add_range,
        body=RangeBody,
        answer=Message,
        status=201,
    ),
)
