"""Challenge-response authentication between machines that share a secret but have no certificates yet.

An unauthenticated peer sends a random nonce. The node responds with an HMAC-SHA-256 over the nonce, the fingerprint of
the CA that issued the node's certificate, and the response itself. This is safe for three reasons:

- Only a holder of the secret can compute the HMAC, so the peer may trust the CA as if a join token had named it. The
  secret itself is sent only afterwards, and only to a holder of a certificate from this CA.
- A relayed response is useless, because TLS proves that the responder has the key of a certificate from that CA.
- The HMAC key is derived from the secret with scrypt, and the settings reject short secrets, so the HMACs do not help
  to guess it.

If a cluster was bootstrapped with a shared secret, the derived key is its join secret. Once the join secret is rotated,
the shared secret no longer admits nodes.
"""

import hashlib
import hmac
from typing import Any

import msgspec
from msgspec import Struct

from hivemind.peer.join_token import JoinToken
from runtime.peers.errors import PeerRefusal

NONCE_BYTES = 32
NO_CLUSTER_ID = "unfounded"
"""The cluster id in the certificates of nodes that have no cluster yet."""

_SALT = b"hivemind join secret 1"
_LABEL = "hivemind vouch 1"


class MembershipStatement(Struct, frozen=True):
    """A node's statement about its cluster membership, which the HMAC authenticates.

    Attributes:
        member: whether the node belongs to a cluster.
        instance: a random id of this run of a node without a cluster, by which it recognizes its own address. Empty for
            members.
        seeds: the sorted `join` setting of a node without a cluster.
    """

    member: bool
    instance: str = ""
    seeds: str = ""


def derive_join_secret(shared_secret: str) -> str:
    """Derive the join secret (64 hex digits) from the shared secret. Takes about 0.1 s of CPU and 32 MiB."""
    key = hashlib.scrypt(shared_secret.encode(), salt=_SALT, n=2**15, r=8, p=1, maxmem=2**26, dklen=32)
    return key.hex()


def compute_proof(join_secret: str, *, nonce: bytes, fingerprint: str, vouch: MembershipStatement) -> bytes:
    """Compute the HMAC over a response. `fingerprint` identifies the responding node's CA."""
    text = msgspec.msgpack.encode((_LABEL, nonce, fingerprint, vouch.member, vouch.instance, vouch.seeds))
    return hmac.digest(join_secret.encode(), text, "sha256")


def is_valid_proof(
    given: bytes, join_secret: str, *, nonce: bytes, fingerprint: str, vouch: MembershipStatement
) -> bool:
    return hmac.compare_digest(given, compute_proof(join_secret, nonce=nonce, fingerprint=fingerprint, vouch=vouch))


class ChallengeRequest(Struct, frozen=True):
    nonce: bytes


class ChallengeResponse(Struct, frozen=True):
    vouch: MembershipStatement
    proof: bytes


def respond_to_challenge(request: Any, vouch: MembershipStatement, token: JoinToken) -> dict[str, Any]:
    """Return the authenticated response to a peer's challenge.

    This node's certificate must have been issued by the token's CA.

    Raises:
        PeerRefusal: the request is malformed.
    """
    try:
        nonce = msgspec.convert(request, ChallengeRequest).nonce
    except msgspec.ValidationError as error:
        raise PeerRefusal("invalid", f"invalid request: {error}") from error
    if len(nonce) != NONCE_BYTES:
        raise PeerRefusal("invalid", f"the nonce has {len(nonce)} bytes: expected {NONCE_BYTES}")
    answer = ChallengeResponse(
        vouch, compute_proof(token.secret, nonce=nonce, fingerprint=token.fingerprint, vouch=vouch)
    )
    plain = msgspec.to_builtins(answer, builtin_types=(bytes,))
    assert isinstance(plain, dict)
    return plain
