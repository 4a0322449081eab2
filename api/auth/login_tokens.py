"""Issues and verifies the API's login tokens: JWTs (RFC 7519) with EdDSA signatures (RFC 8037).

All nodes have the signing key and the replicated list of revoked tokens, so a token is valid at every node. The
header's `kid` names the key. After a rotation, the previous key still verifies tokens for a while.
"""

import hashlib
from collections.abc import Sequence
from functools import lru_cache
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Struct

from api.http.errors import AuthenticationFailed
from consensus.model.user import User
from consensus.queries.security.two_factor import is_token_that_enabled_2fa
from consensus.store.state import State

_ALGORITHM = "EdDSA"
PASSWORD_LOGIN = "password"
"""The login method assumed for a token without a `login` claim. Earlier releases had no other method."""
_MAX_AHEAD_S = 2 * 86400.0
"""Tokens last only a day, so a token whose start and expiry are both further in the future than this was issued by a
clock that was ahead.
"""
_REQUIRED = ["sub", "jti", "iat", "exp", "ver"]


class TokenClaims(Struct, frozen=True):
    token_id: str
    user_id: str
    expires_at_s: float
    credentials_version: int
    issued_at_s: float
    login: str


class _KeyPair(Struct, frozen=True):
    private: jwt.Key
    public: jwt.Key
    id: str


@lru_cache(maxsize=4)
def _make_key_pair(key: bytes) -> _KeyPair:
    private = Ed25519PrivateKey.from_private_bytes(key)
    public = private.public_key()
    key_id = hashlib.sha256(public.public_bytes_raw()).hexdigest()[:16]
    return _KeyPair(jwt.Key.load(private, _ALGORITHM), jwt.Key.load(public, _ALGORITHM), key_id)


def issue(
    user: User, *, key: bytes, token_id: str, now_s: float, lifetime_s: float, login: str = PASSWORD_LOGIN
) -> tuple[str, float]:
    """Create a token for `user`, and return it with its expiry (Unix time). `login` names the login method."""
    expires_at_s = int(now_s + lifetime_s)
    claims = {
        "sub": user.id,
        "jti": token_id,
        # The clock of the node that created the user may be ahead of this one.
        "iat": int(max(now_s, user.created_at_s)),
        "exp": expires_at_s,
        "ver": user.credentials_version,
        "login": login,
    }
    pair = _make_key_pair(key)
    token = jwt.encode(claims, pair.private, headers={"kid": pair.id})
    return token, float(expires_at_s)


def find_signing_key(token: str, keys: Sequence[bytes]) -> bytes:
    """Return the key that the token's `kid` header names, or the first of `keys` if it names none of them.

    Raises:
        jwt.InvalidTokenError: `token` is not a JWT.
    """
    key_id = jwt.get_unverified_header(token).get("kid")
    return next((key for key in keys if _make_key_pair(key).id == key_id), keys[0])


def verify(token: str, keys: Sequence[bytes]) -> TokenClaims:
    """Verify the signature of `token`, and return its claims.

    Use `check_claims_valid` to test whether it is still valid.

    Raises:
        AuthenticationFailed: the token is malformed, or was not signed by any of `keys`.
    """
    try:
        pair = _make_key_pair(find_signing_key(token, keys))
        claims: dict[str, Any] = jwt.decode(
            token,
            pair.public,
            # `check_claims_valid` compares the times with the caller's clock.
            options={"require": _REQUIRED, "verify_exp": False, "verify_iat": False},
        )
    except jwt.InvalidTokenError:
        raise AuthenticationFailed("the token is not valid") from None
    if not all(isinstance(claims[name], int) for name in ("iat", "exp", "ver")):
        raise AuthenticationFailed("the token is not valid")
    return TokenClaims(
        token_id=str(claims["jti"]),
        user_id=str(claims["sub"]),
        expires_at_s=float(claims["exp"]),
        credentials_version=claims["ver"],
        issued_at_s=float(claims["iat"]),
        login=str(claims.get("login", PASSWORD_LOGIN)),
    )


def check_claims_valid(claims: TokenClaims, *, state: State, now_s: float) -> User:
    """Check that a token with these claims is still valid, and return its user.

    Raises:
        AuthenticationFailed: the token has expired or was revoked, or the user's credentials have changed.
    """
    if claims.expires_at_s <= now_s:
        raise AuthenticationFailed("the token has expired; log in again")
    if min(claims.issued_at_s, claims.expires_at_s) > now_s + _MAX_AHEAD_S:
        raise AuthenticationFailed("the token was issued while a clock was wrong; log in again")
    if claims.token_id in state.revoked_tokens:
        raise AuthenticationFailed("the token was revoked; log in again")
    user = state.users.get(claims.user_id)
    if (
        user is None
        or (
            user.credentials_version != claims.credentials_version
            and not is_token_that_enabled_2fa(state, user, claims.token_id)
        )
        # Earlier releases gave version 1 to every new user, even one who reused a deleted user's name.
        or claims.issued_at_s < int(user.created_at_s)
    ):
        raise AuthenticationFailed("the token's user was changed or deleted; log in again")
    return user


def read(token: str, *, keys: Sequence[bytes], state: State, now_s: float) -> TokenClaims:
    """Verify `token`, check that it is currently valid, and return its claims. Raises AuthenticationFailed."""
    claims = verify(token, keys)
    check_claims_valid(claims, state=state, now_s=now_s)
    return claims
