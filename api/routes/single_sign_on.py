"""API routes for single sign-on with an OpenID Connect provider, from the dashboard or the CLI.

A login has two steps, start and finish, and any node can serve either.
"""

import secrets
from typing import Annotated

from msgspec import Meta, Struct

from api.auth.oidc import flow as flows
from api.auth.oidc import id_token
from api.auth.oidc.provider import OidcClient
from api.dispatch.call import Call
from api.http.errors import ApiError, AuthenticationFailed, NotFound, PermissionDenied, Unavailable, translate_refusal
from api.http.responses import Response
from api.resources.route import Route
from api.routes.auth import LoginAnswer, issue_session_token
from consensus.authorization.access import Access
from consensus.commands import RecordProviderLogin
from consensus.model.login_provider import LoginProvider
from consensus.model.sizes_and_durations import duration_s
from consensus.model.user import User
from consensus.outcomes import Refusal
from consensus.queries.security.sso_users import find_user_by_issuer_and_subject

_Text = Annotated[str, Meta(max_length=16384)]
_GROUPS_SHOWN = 10


class SignOnChoice(Struct, frozen=True, kw_only=True):
    """A single sign-on provider, as shown on the login page.

    Attributes:
        redirect_url: the dashboard page to which the provider redirects browsers. Opening it without a code starts a
            login.
    """

    name: str
    display_name: str
    redirect_url: str


class SignOnChoices(Struct, frozen=True):
    providers: list[SignOnChoice]


class SignOnStartBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to start a single sign-on login.

    Attributes:
        terminal_port: set by clients outside the browser, such as the CLI. The dashboard redirects the browser to this
            port on 127.0.0.1, with `provider`, `code`, `state` and `iss` in the query. If the port is 0, the dashboard
            displays that query for the user to paste.
    """

    provider: _Text
    terminal_port: Annotated[int, Meta(ge=0, le=65535)] | None = None


class SignOnFlow(Struct, frozen=True, kw_only=True):
    """A single sign-on login in progress, which must be finished within 10 minutes.

    Attributes:
        authorization_url: the provider's page at which the user logs in.
        state: the OAuth state, which the provider returns together with the code.
        flow: an encrypted value that the client must keep private, and send back together with the code.
    """

    authorization_url: str
    state: str
    flow: str


class SignOnFinishBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to finish a single sign-on login: the provider's callback parameters and the login's `flow`.

    Attributes:
        provider: the name at the end of the redirect URL at which the code arrived.
    """

    provider: _Text
    flow: _Text
    code: _Text
    state: _Text
    iss: _Text | None = None


async def list_sign_on_choices(call: Call) -> Response:
    """List the single sign-on providers."""
    choices = [
        SignOnChoice(name=name, display_name=provider.display_name or name, redirect_url=provider.redirect_url)
        for name, provider in sorted(call.state.login_providers.items())
    ]
    return Response(SignOnChoices(choices))


async def start_sign_on(call: Call) -> Response:
    """Start a single sign-on login."""
    body = await call.decode_body(SignOnStartBody)
    provider = _require_login_provider(call, body.provider)
    metadata = await call.services.get_or_create_singleton(OidcClient).discover(provider)
    flow = flows.begin_login_flow(provider, terminal_port=body.terminal_port, now_s=call.now_s)
    url = flows.format_authorization_url(metadata.authorization_endpoint, provider, flow, metadata.scopes_supported)
    return Response(
        SignOnFlow(authorization_url=url, state=flow.state, flow=flows.encrypt_login_flow(flow, call.deps.token_key()))
    )


async def finish_sign_on(call: Call) -> Response:
    """Finish a single sign-on login, which creates the user or updates their groups and tenants."""
    body = await call.decode_body(SignOnFinishBody)
    provider = _require_login_provider(call, body.provider)
    name, login = f"@{provider.name}", f"provider:{provider.name}"
    try:
        flow = _decrypt_and_check_flow(call, provider, body)
        claims = await call.services.get_or_create_singleton(OidcClient).exchange_code(
            provider, flow, code=body.code, issuer=body.iss
        )
        account = find_user_by_issuer_and_subject(call.state, provider.issuer, claims["sub"])
        name = id_token.read_username(claims, provider.username_claim) + name if account is None else account.user_id
        user = await _record_login(call, provider, flow, claims)
    except ApiError as error:
        call.services.journal.add_record(
            user_id=name,
            address=call.address,
            action=call.route.name,
            target=call.target,
            outcome=error.code,
            message=error.message,
            login=login,
        )
        raise
    return Response(issue_session_token(call, user, login, longest_s=duration_s(provider.session_lifetime)))


def _require_login_provider(call: Call, name: str) -> LoginProvider:
    """Return the login provider with this name.

    Raises NotFound if there is none, and Unavailable while this node's copy of the cluster state must not be used to
    serve requests.
    """
    if (reason := call.deps.cluster.unfit) is not None:
        raise Unavailable(reason)
    provider = call.state.login_providers.get(name)
    if provider is None:
        raise NotFound(f"provider: there is no login provider {name[:70]!r}")
    return provider


def _decrypt_and_check_flow(call: Call, provider: LoginProvider, body: SignOnFinishBody) -> flows.LoginFlow:
    """Decrypt the login flow and check that the provider's response belongs to it. Raises AuthenticationFailed."""
    flow = flows.decrypt_login_flow(body.flow, call.deps.token_keys(), now_s=call.now_s)
    if flow.issuer != provider.issuer:
        raise AuthenticationFailed("provider: the login began at another provider")
    if flow.state != body.state:
        raise AuthenticationFailed("state: the provider's response belongs to another login; start a new one")
    if flow.state in call.state.revoked_tokens:
        raise AuthenticationFailed("this login was already completed; start a new one")
    return flow


async def _record_login(call: Call, provider: LoginProvider, flow: flows.LoginFlow, claims: id_token.Claims) -> User:
    """Record the login, and return its user. Raises PermissionDenied if no mapping matches the person's groups."""
    groups = id_token.read_groups(claims, provider.groups_claim)
    mapped = tuple(sorted(groups & {mapping.provider_group for mapping in provider.mappings}))
    # Anyone can get an account at a public provider, so users without a mapping or an existing account must not cause
    # writes to the Raft log.
    if (
        provider.match_group_mappings(mapped)
        or find_user_by_issuer_and_subject(call.state, provider.issuer, claims["sub"]) is not None
    ):
        command = RecordProviderLogin(
            issuer=provider.issuer,
            subject=claims["sub"],
            name=id_token.read_username(claims, provider.username_claim)[:200],
            provider_groups=mapped,
            credentials_version=(1 << 48) + secrets.randbits(48),
            flow_id=flow.state,
            flow_expires_at_s=flow.expires_at_s,
        )
        outcome = (await call.deps.proposer.propose(command, timeout_s=call.deps.settings.propose_timeout_s)).outcome
        if isinstance(outcome, Refusal):
            raise translate_refusal(outcome)
    account = find_user_by_issuer_and_subject(call.state, provider.issuer, claims["sub"])
    if account is None or account.is_suspended:
        shown = ", ".join(repr(group[:100]) for group in sorted(groups)[:_GROUPS_SHOWN]) or "nothing"
        if provider.groups_claim == "email" and claims.get("email") and not groups:
            shown = "an address that the provider has not marked as verified"
        raise PermissionDenied(
            f"no mapping of provider {provider.name} admits you; your claim {provider.groups_claim!r} has {shown}"
            + (" and more" if len(groups) > _GROUPS_SHOWN else "")
        )
    return call.state.users[account.user_id]


ROUTES = (
    Route(method="GET", path="/auth/sso", access=Access.PUBLIC, handler=list_sign_on_choices, answer=SignOnChoices),
    Route(
        method="POST",
        path="/auth/sso/start",
        access=Access.PUBLIC,
        handler=start_sign_on,
        body=SignOnStartBody,
        answer=SignOnFlow,
        batchable=False,
    ),
    Route(
        method="POST",
        path="/auth/sso/finish",
        access=Access.PUBLIC,
        handler=finish_sign_on,
        body=SignOnFinishBody,
        answer=LoginAnswer,
        batchable=False,
    ),
)
