"""The state of an OpenID Connect login in progress.

No node stores this state. The client that started the login holds it in encrypted form, and returns it with the
authorization code.
"""

import base64
import hashlib
import hmac
import secrets
from collections.abc import Collection, Sequence
from contextlib import suppress
from urllib.parse import quote, urlencode

import msgspec
from msgspec import Struct
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from api.http.errors import AuthenticationFailed
from consensus.model.login_provider import DEFAULT_SCOPES, LoginProvider

LIFETIME_S = 600.0


class LoginFlow(Struct, frozen=True, kw_only=True):
    """The secrets of one login.

    Attributes:
        state: ``browser.RANDOM`` or ``terminal-PORT.RANDOM``. It tells the dashboard where to send the code.
        verifier: the PKCE code verifier (RFC 7636).
    """

    issuer: str
    state: str
    nonce: str
    verifier: str
    expires_at_s: float


def begin_login_flow(provider: LoginProvider, *, terminal_port: int | None, now_s: float) -> LoginFlow:
    client = "browser" if terminal_port is None else f"terminal-{terminal_port}"
    return LoginFlow(
        issuer=provider.issuer,
        state=f"{client}.{secrets.token_urlsafe(18)}",
        nonce=secrets.token_urlsafe(18),
        verifier=secrets.token_urlsafe(32),
        expires_at_s=now_s + LIFETIME_S,
    )


def format_authorization_url(
    endpoint: str, provider: LoginProvider, flow: LoginFlow, supported: Collection[str] | None
) -> str:
    """Return the provider's URL at which the user logs in. `endpoint` may already have a query string.

    `supported` holds the scopes that the provider advertises, if any. Many providers reject the non-standard scope
    `groups`.
    """
    lacks_groups = provider.scopes == DEFAULT_SCOPES and supported is not None and "groups" not in supported
    scopes = [each for each in provider.scopes if each != "groups" or not lacks_groups]
    challenge = base64.urlsafe_b64encode(hashlib.sha256(flow.verifier.encode()).digest()).rstrip(b"=")
    query = {
        "response_type": "code",
        "client_id": provider.client_id,
        "redirect_uri": provider.redirect_url,
        "scope": " ".join(dict.fromkeys(("openid", *scopes))),
        "state": flow.state,
        "nonce": flow.nonce,
        "code_challenge": challenge.decode(),
        "code_challenge_method": "S256",
    }
    return f"{endpoint}{'&' if '?' in endpoint else '?'}{urlencode(query, quote_via=quote)}"


def encrypt_login_flow(flow: LoginFlow, token_key: bytes) -> str:
    return base64.urlsafe_b64encode(_make_secret_box(token_key).encrypt(msgspec.json.encode(flow))).decode()


def decrypt_login_flow(sealed: str, token_keys: Sequence[bytes], *, now_s: float) -> LoginFlow:
    """Decrypt a flow. Raises AuthenticationFailed if it has expired or none of `token_keys` decrypts it."""
    for key in token_keys:
        with suppress(CryptoError, ValueError):
            flow = msgspec.json.decode(_make_secret_box(key).decrypt(base64.urlsafe_b64decode(sealed)), type=LoginFlow)
            if flow.expires_at_s <= now_s:
                raise AuthenticationFailed(f"the login took more than {LIFETIME_S / 60:g} minutes; start a new one")
            return flow
    raise AuthenticationFailed("flow: expected the value with which this cluster has begun the login")


def _make_secret_box(token_key: bytes) -> SecretBox:
    return SecretBox(hmac.digest(token_key, b"single sign-on flow", hashlib.sha256))
