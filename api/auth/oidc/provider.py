"""Requests to OpenID Connect providers."""

import base64
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Any
from urllib.parse import quote_plus

import httpx2
import msgspec
import trio
from msgspec import Struct

from api.auth.oidc import id_token
from api.auth.oidc.flow import LoginFlow
from api.auth.oidc.id_token import Claims
from api.deps import Deps
from api.http.errors import AuthenticationFailed, Conflict, Unavailable
from consensus.model.login_provider import LoginProvider, find_provider_url_problems
from consensus.model.secret import SecretUnavailable
from consensus.queries.apps.secret_and_config_usage import find_secret_key_by_reference
from runtime.request_errors import REQUEST_ERRORS, describe_error

TIMEOUT_S = 20.0
"""Total timeout for all requests in one step of a login."""
METADATA_CACHE_TTL_S = 60.0
"""How long discovery metadata is cached. Anybody can start a login, which must not cause a request to the provider each
time.
"""
MAX_RESPONSE_BYTES = 1024 * 1024


class ProviderMetadata(Struct, frozen=True, kw_only=True):
    """A provider's discovery metadata (OpenID Connect Discovery 1.0, section 3; RFC 9207)."""

    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str | None = None
    scopes_supported: list[str] | None = None
    token_endpoint_auth_methods_supported: list[str] | None = None
    authorization_response_iss_parameter_supported: bool | None = None


class _TokenResponse(Struct, frozen=True):
    id_token: str
    access_token: str = ""


class _KeySet(Struct, frozen=True):
    keys: list[dict[str, Any]] = []


class _OAuthErrorResponse(Struct, frozen=True):
    error: str
    error_description: str | None = None


class OidcClient:
    """An HTTP client for OpenID Connect providers.

    The methods raise Conflict if a provider is unreachable or does not match its settings. They do not raise
    Unavailable, which would make clients retry on the next node with a code that may already be spent.
    """

    def __init__(self, deps: Deps) -> None:
        self._deps = deps
        self._known: dict[str, tuple[float, ProviderMetadata]] = {}

    async def discover(self, provider: LoginProvider) -> ProviderMetadata:
        now_s = self._deps.now_s()
        self._known = {issuer: each for issuer, each in self._known.items() if now_s < each[0]}
        if provider.issuer in self._known:
            return self._known[provider.issuer][1]
        url = f"{provider.issuer.rstrip('/')}/.well-known/openid-configuration"
        async with self._open_http_client(provider) as http:
            metadata = await _fetch_json(http, url, ProviderMetadata)
        if metadata.issuer != provider.issuer:
            raise Conflict(f"{url} names the issuer {metadata.issuer[:200]!r}, not {provider.issuer!r}")
        for name in ("authorization_endpoint", "token_endpoint", "jwks_uri", "userinfo_endpoint"):
            endpoint = getattr(metadata, name)
            if endpoint is not None and (problem := next(find_provider_url_problems(name, endpoint), None)):
                raise Conflict(f"{url}: {': '.join(problem)}")
        self._known[provider.issuer] = (now_s + METADATA_CACHE_TTL_S, metadata)
        return metadata

    async def exchange_code(self, provider: LoginProvider, flow: LoginFlow, *, code: str, issuer: str | None) -> Claims:
        """Exchange the authorization `code` for an ID token, and return the user's validated claims.

        `issuer` is the `iss` parameter that came with the code. Raises AuthenticationFailed.
        """
        metadata = await self.discover(provider)
        if issuer != provider.issuer and (issuer or metadata.authorization_response_iss_parameter_supported):
            raise AuthenticationFailed(f"iss: expected {provider.issuer!r}, the issuer at which the login began")
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": provider.redirect_url,
            "code_verifier": flow.verifier,
        }
        fields, headers = _make_client_credentials(provider.client_id, self._read_client_secret(provider), metadata)
        async with self._open_http_client(provider) as http:
            tokens = await _fetch_json(
                http, metadata.token_endpoint, _TokenResponse, form=form | fields, headers=headers
            )
            # Never cache the keys. Logins are rare, and this way key additions and withdrawals take effect immediately.
            keys = (await _fetch_json(http, metadata.jwks_uri, _KeySet)).keys
            if not keys:
                raise Conflict(
                    f"the provider publishes no signing key at {metadata.jwks_uri}: choose one for this client"
                )
            claims = id_token.validate(tokens.id_token, keys, provider, nonce=flow.nonce, now_s=self._deps.now_s())
            names = (provider.username_claim, provider.groups_claim)
            if not metadata.userinfo_endpoint or all(id_token.find_claim(claims, name) is not None for name in names):
                return claims
            if not (tokens.access_token.isascii() and tokens.access_token.isprintable()):
                raise Conflict(f"{metadata.token_endpoint} responded with an access token that cannot be sent")
            bearer = {"Authorization": f"Bearer {tokens.access_token.strip()}"}
            more = await _fetch_json(http, metadata.userinfo_endpoint, dict[str, Any], headers=bearer)
        if more.get("sub") != claims["sub"]:
            raise AuthenticationFailed("the provider's user info is about another subject than its ID token")
        return {**more, **{name: value for name, value in claims.items() if value is not None}}

    def _read_client_secret(self, provider: LoginProvider) -> str | None:
        if not provider.secret:
            return None
        state = self._deps.replica.state
        key = find_secret_key_by_reference(state, provider.secret)
        if key is None:
            raise Conflict(f"the secret of login provider {provider.name} is missing")
        try:
            value = self._deps.secret_values.open(state, key, state.secrets[key].version)
        except SecretUnavailable as error:
            raise Unavailable(str(error)) from None
        return value.decode("utf-8-sig", "replace").strip()

    @asynccontextmanager
    async def _open_http_client(self, provider: LoginProvider) -> AsyncIterator[httpx2.AsyncClient]:
        """Yield an HTTP client that follows no redirects, since they could leak the client secret."""
        with trio.move_on_after(TIMEOUT_S):
            async with self._deps.urls.client(timeout_s=TIMEOUT_S) as http:
                yield http
            return
        raise Conflict(f"{provider.issuer} does not respond within {TIMEOUT_S:g} s")


def _make_client_credentials(
    client_id: str, secret: str | None, metadata: ProviderMetadata
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the form fields and the headers that authenticate the cluster (RFC 6749, section 2.3.1)."""
    if secret is None:
        return {"client_id": client_id}, {}
    methods = metadata.token_endpoint_auth_methods_supported or ()
    if "client_secret_post" in methods and "client_secret_basic" not in methods:
        return {"client_id": client_id, "client_secret": secret}, {}
    login = base64.b64encode(f"{quote_plus(client_id)}:{quote_plus(secret)}".encode()).decode()
    return {}, {"Authorization": f"Basic {login}"}


async def _fetch_json[T](
    http: httpx2.AsyncClient,
    url: str,
    kind: type[T],
    *,
    form: dict[str, str] | None = None,
    headers: dict[str, str] | None = None,
) -> T:
    """GET `url`, or POST `form` to it, and decode the JSON response. Raises AuthenticationFailed or Conflict."""
    method, headers = "GET" if form is None else "POST", {"Accept": "application/json", **(headers or {})}
    try:
        async with http.stream(method, url, data=form, headers=headers) as answer:
            body = await _read_body(url, answer)
    except REQUEST_ERRORS as error:
        raise Conflict(f"{url} cannot be reached: {describe_error(error)}") from None
    try:
        if answer.is_success:
            return msgspec.json.decode(body, type=kind)
        refusal = msgspec.json.decode(body, type=_OAuthErrorResponse)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        detail = f", but not as OpenID Connect requires: {error}" if answer.is_success else ""
        raise Conflict(f"{url} responded with {answer.status_code}{detail}") from None
    reason = ": ".join(filter(None, (refusal.error, refusal.error_description)))
    failure = AuthenticationFailed if refusal.error == "invalid_grant" else Conflict
    raise failure(f"{url} responded with {answer.status_code}: {reason[:300]!r}")


async def _read_body(url: str, answer: httpx2.Response) -> bytearray:
    """Read a response body. Raises Conflict if it is too long."""
    body, too_long = bytearray(), Conflict(f"{url} responded with more than {MAX_RESPONSE_BYTES} bytes")
    if int(answer.headers.get("Content-Length", 0)) > MAX_RESPONSE_BYTES:
        raise too_long
    async with aclosing(answer.aiter_bytes()) as pieces:
        async for piece in pieces:
            body += piece
            if len(body) > MAX_RESPONSE_BYTES:
                raise too_long
    return body
