"""Issues and verifies the tokens that pipeline runs use to deploy stacks: ``hmr_<claims>_<signature>``.

Each daemon signs with a random key that it never stores, so a token works only on the run's node, and only until that
daemon stops. `pipeline_run_identity` decides whether the run is still in progress, and what it may do.
"""

import hmac
import secrets

import msgspec
from msgspec import Struct

from api.http.errors import AuthenticationFailed
from consensus.model.ownership import Person

PREFIX = "hmr_"


class RunClaims(Struct, frozen=True):
    """The claims of a run token: the run, its attempt, and the user who owns the run's pipeline spec."""

    run_id: str
    attempt: int
    owner: Person


def generate_signing_key() -> bytes:
    return secrets.token_bytes(32)


def issue(claims: RunClaims, key: bytes) -> str:
    text = msgspec.msgpack.encode(claims).hex()
    return f"{PREFIX}{text}_{_sign(text, key)}"


def verify(token: str, key: bytes | None) -> RunClaims:
    """Return the claims of `token`. Raises AuthenticationFailed unless it was signed with `key`."""
    text, _, signature = token.removeprefix(PREFIX).partition("_")
    if key is None or not token.isascii() or not hmac.compare_digest(signature, _sign(text, key)):
        raise AuthenticationFailed("the token is not valid")
    return msgspec.msgpack.decode(bytes.fromhex(text), type=RunClaims)


def _sign(text: str, key: bytes) -> str:
    return hmac.digest(key, text.encode(), "sha256").hex()
