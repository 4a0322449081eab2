"""Tests login tokens, which are JWTs signed with EdDSA (RFC 7519, RFC 8037)."""

import base64
import json

import jwt
import pytest

from api.auth import login_tokens
from api.http.errors import AuthenticationFailed
from consensus.model.user import Role, User
from consensus.store.persistent_map import Map
from consensus.store.state import State
from tests.consensus.making import CLUSTER

KEY = bytes(range(32))
USER = User(id="u", username="u", password_hash="", role=Role.VIEWER, created_at_s=0.0)
STATE = State(cluster=CLUSTER, users=Map({"u": USER}))


def issue_token(key: bytes = KEY) -> str:
    return login_tokens.issue(USER, key=key, token_id="t1", now_s=1000.0, lifetime_s=60.0)[0]


def read_token(text: str, now_s: float = 1001.0) -> login_tokens.TokenClaims:
    return login_tokens.read(text, keys=[KEY], state=STATE, now_s=now_s)


def test_a_token_is_valid_until_it_expires() -> None:
    assert read_token(issue_token()) == login_tokens.TokenClaims("t1", "u", 1060.0, 1, 1000.0, "password")
    with pytest.raises(AuthenticationFailed, match="expired"):
        read_token(issue_token(), now_s=1060.0)


def test_a_token_issued_far_in_the_future_is_refused() -> None:
    early = login_tokens.issue(USER, key=KEY, token_id="t1", now_s=3e7, lifetime_s=60.0)[0]
    with pytest.raises(AuthenticationFailed, match="while a clock was wrong"):
        read_token(early)


def make_unsigned_token() -> str:
    """RFC 8725, 2.1: the "none" algorithm."""
    parts = ({"alg": "none", "typ": "JWT"}, {"sub": "u", "jti": "t", "iat": 1, "exp": 9_999_999_999, "ver": 1})
    return ".".join(base64.urlsafe_b64encode(json.dumps(p).encode()).decode().rstrip("=") for p in parts) + "."


def hmac_signed() -> str:
    claims = {"sub": "u", "jti": "t", "iat": 1, "exp": 9_999_999_999, "ver": 1}
    return jwt.encode(claims, jwt.Key.from_secret(KEY))


@pytest.mark.parametrize(
    "text",
    [
        "",
        "x",
        "a.b.c",
        make_unsigned_token(),
        hmac_signed(),
        issue_token(bytes(32)),
        issue_token()[:-4] + "AAAA",
        issue_token() + "x",
    ],
)
def test_invalid_tokens_are_refused(text: str) -> None:
    with pytest.raises(AuthenticationFailed):
        read_token(text)


def test_only_the_current_and_the_previous_key_verify_tokens() -> None:
    new, old = bytes(32), KEY
    assert login_tokens.read(issue_token(old), keys=[new, old], state=STATE, now_s=1001.0).token_id == "t1"
    assert login_tokens.read(issue_token(new), keys=[new, old], state=STATE, now_s=1001.0).token_id == "t1"
    with pytest.raises(AuthenticationFailed):
        login_tokens.read(issue_token(old), keys=[new], state=STATE, now_s=1001.0)
