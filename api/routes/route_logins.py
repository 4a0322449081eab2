"""The API route for logging in to an app whose HTTP route requires authentication.

The proxy redirects the browser with a ticket. This route exchanges the ticket and the user's token for a short-lived
code, with which the browser returns to the app.
"""

import secrets
from functools import partial
from typing import Annotated

from msgspec import Meta, Struct

from api.dispatch.call import Call
from api.http.errors import InvalidRequest, NotFound, PermissionDenied
from api.http.responses import Response
from api.resources.route import Route
from consensus.authorization.access import Access
from consensus.model.http_route import HttpRoute, wildcard_of
from consensus.store.state import State
from runtime.proxy.login_tokens import (
    LoginTicket,
    compute_route_id,
    derive_login_signing_key,
    make_return_url,
    verify_ticket,
)


class RouteLoginBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to log in to an app.

    Attributes:
        ticket: the ticket from the redirect that the browser received from a route with `login` set.
    """

    ticket: Annotated[str, Meta(max_length=10_000)]


class AppLoginAnswer(Struct, frozen=True, kw_only=True):
    """The redirect back to the app.

    Attributes:
        url: the URL that the browser originally requested, plus a code that is valid for one minute and only in this
            browser.
    """

    url: str


def _find_route_for_ticket(state: State, ticket: LoginTicket) -> HttpRoute | None:
    apps = (name for domain in (ticket.host, wildcard_of(ticket.host)) for name in state.apps_by_domain.get(domain, ()))
    routes = (route for name in apps for route in state.apps[name].spec.routes if route.login_groups)
    return next((route for route in routes if compute_route_id(route) == ticket.route_id), None)


async def create_route_login(call: Call) -> Response:
    """Log in to an app whose route has `login` set. The app session ends when this request's token does."""
    body, identity = await call.decode_body(RouteLoginBody), call.identity
    state, key = call.state, derive_login_signing_key(call.deps.token_key())
    try:
        ticket = verify_ticket(body.ticket, key=key, now_s=call.now_s)
    except ValueError as error:
        raise InvalidRequest(f"ticket: {error}; open the app's address again") from None
    user = state.users.get(identity.user_id)
    if identity.token_id is None or identity.token_expires_at_s is None:
        raise PermissionDenied("this needs the token of a login, not a password or an API key")
    if user is None or identity.is_revoked(state):
        raise PermissionDenied("this login has ended; log in again")
    route = _find_route_for_ticket(state, ticket)
    if route is None:
        raise NotFound(f"this address of {ticket.host} has no login any more; open it again")
    # Log only the host and the route's path, because the rest of the URL may contain the app's secrets.
    target = f"{ticket.host}{route.path}"
    note = partial(
        call.services.journal.record_request, identity, address=call.address, action=call.route.name, target=target
    )
    if not any(user.id in state.groups[name].members for name in route.login_groups if name in state.groups):
        refusal = PermissionDenied(f"{user.username} is in no group that has access to {target}")
        note(outcome=refusal.code, message=refusal.message)
        raise refusal
    note(outcome="done", message="")
    url = make_return_url(
        ticket,
        user,
        token_id=identity.token_id,
        expires_at_s=identity.token_expires_at_s,
        key=key,
        now_s=call.now_s,
        random=secrets.token_hex(16),
    )
    return Response(AppLoginAnswer(url=url))


ROUTES = (
    Route(
        method="POST",
        path="/auth/route-logins",
        access=Access.SELF,
        handler=create_route_login,
        body=RouteLoginBody,
        answer=AppLoginAnswer,
        batchable=False,
        replicated=False,
    ),
)
