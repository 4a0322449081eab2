"""API routes to create, list, get and delete floating IP addresses."""

from msgspec import Struct
from msgspec.structs import asdict

from api.dispatch.call import Call
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.errors import InvalidRequest, require_feature_level
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.floating_address_checks import check_address
from api.views.address import FloatingAddressItem, NewAddressBody, make_address_item
from consensus.authorization.access import Access
from consensus.commands import CreateAddress, DeleteAddress
from consensus.model.floating_address import FloatingAddress, canonicalize_ip_address
from consensus.store.tables import get_row_table

_SUBJECT = RouteTargetRow("addresses", "address")
ADDRESS = ResourceType(
    name="FloatingAddress",
    plural="floating_addresses",
    permission="addresses:read",
    table="addresses",
    item=lambda context, key: make_address_item(context.state, context.state.addresses[key], context.addresses.read()),
    listing=ListEndpointSpec("addresses", FloatingAddressItem),
)


class AddressCreated(Struct, frozen=True, kw_only=True):
    """The result of creating a floating address.

    Attributes:
        address: the address in its canonical form.
        warnings: warnings about nodes that cannot hold it.
    """

    address: str
    message: str
    warnings: list[str]


async def create_address(call: Call) -> Response:
    """Create a floating IP address. The nodes first check that no machine in their LAN uses it."""
    body = await call.decode_body(NewAddressBody)
    try:
        row = FloatingAddress(**{**asdict(body), "address": canonicalize_ip_address(body.address)})
    except ValueError as error:
        raise InvalidRequest(f"address: {error}") from None
    state = call.state
    require_feature_level(state.feature_level, get_row_table(FloatingAddress).level)
    known = state.addresses.get(row.address)
    # For an existing address, let the Raft command decide: a conflict, or the earlier result if the Idempotency-Key is
    # repeated.
    warnings = await check_address(call.deps, state, row) if known is None or known.suspended else []
    await call.propose(CreateAddress(row))
    answer = AddressCreated(address=row.address, message="Address created successfully", warnings=warnings)
    return Response(answer, status=201)


async def delete_address(call: Call) -> Response:
    """Delete a floating IP address.

    The node that holds it releases it. A cloud provider's address stays in the provider's account.
    """
    address = call.path["address"]
    await call.propose(DeleteAddress(address))
    return Response(Message(name=address, message="Address deleted successfully"))


ROUTES = (
    make_list_route(
        ADDRESS, "/addresses", "addresses.list_addresses", "List the floating addresses with their holders."
    ),
    Route(
        method="POST",
        path="/addresses",
        access=Access.ADMIN,
        permission="addresses:create",
        handler=create_address,
        body=NewAddressBody,
        answer=AddressCreated,
        status=201,
    ),
    make_detail_route(
        ADDRESS,
        "/addresses/{address}",
        _SUBJECT,
        "addresses.get_address",
        "Get a floating address, with what each of its nodes says about it now.",
    ),
    Route(
        method="DELETE",
        path="/addresses/{address}",
        access=Access.ADMIN,
        permission="addresses:delete",
        handler=delete_address,
        answer=Message,
        subject=_SUBJECT,
    ),
)
RESOURCE_TYPES = (ADDRESS,)
