"""How machines that share one secret recognise each other before they have a cluster. Pure.

A node's answer to a stranger has a keyed hash (HMAC-SHA-256) over the stranger's random nonce, the fingerprint of the
CA that issued the node's certificate, and the answer itself. This is safe for three reasons:

- Only who has the secret can make the hash, so the stranger may trust the CA as if a join token had named it. The
  secret itself is sent only afterwards, to a holder of a certificate of this CA.
- A relayed answer is useless: TLS proves that the other side has the key of a certificate of the hashed CA.
- The key is made of the secret by scrypt, and the settings refuse short secrets. So hashes do not help to guess it.

A cluster whose founder had a shared secret has this key as its join secret. When that is rotated, the shared secret
admits no more nodes.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Any

import msgspec
from msgspec import Struct

from hivemind.peer.token import JoinToken
from runtime.peers.errors import PeerRefusal

NONCE_BYTES = 32
UNFOUNDED = "unfounded"
"""The cluster id in the certificates of nodes that have no cluster yet."""

_SALT = b"hivemind join secret 1"
_LABEL = "hivemind vouch 1"


class Vouch(Struct, frozen=True):
    """A node's answer.

    Attributes:
        member: whether the node belongs to a cluster.
        instance: random name of an unfounded node's run, by which it recognises itself; empty for members.
        seeds: the setting `join` of an unfounded node, sorted.
    """

    member: bool
    instance: str = ""
    seeds: str = ""


def join_secret_of(shared_secret: str) -> str:
    """The join secret, 64 hexadecimal digits. Takes about 0.1 s of CPU and 32 MiB."""
    key = hashlib.scrypt(shared_secret.encode(), salt=_SALT, n=2**15, r=8, p=1, maxmem=2**26, dklen=32)
    return key.hex()


def proof(join_secret: str, *, nonce: bytes, fingerprint: str, vouch: Vouch) -> bytes:
    """The keyed hash over an answer. `fingerprint` is that of the answering node's CA."""
    text = msgspec.msgpack.encode((_LABEL, nonce, fingerprint, vouch.member, vouch.instance, vouch.seeds))
    return hmac.digest(join_secret.encode(), text, "sha256")


def is_proof(given: bytes, join_secret: str, *, nonce: bytes, fingerprint: str, vouch: Vouch) -> bool:
    return hmac.compare_digest(given, proof(join_secret, nonce=nonce, fingerprint=fingerprint, vouch=vouch))


class VouchRequest(Struct, frozen=True):
    nonce: bytes


class VouchAnswer(Struct, frozen=True):
    vouch: Vouch
    proof: bytes


def vouching(request: Any, vouch: Vouch, token: JoinToken) -> dict[str, Any]:
    """The answer to a stranger's request, by a node whose certificate is of the token's CA.

    Raises:
        PeerRefusal: the request is malformed.
    """
    try:
        nonce = msgspec.convert(request, VouchRequest).nonce
    except msgspec.ValidationError as error:
        raise PeerRefusal("invalid", f"invalid request: {error}") from error
    if len(nonce) != NONCE_BYTES:
        raise PeerRefusal("invalid", f"the nonce has {len(nonce)} bytes: expected {NONCE_BYTES}")
    answer = VouchAnswer(vouch, proof(token.secret, nonce=nonce, fingerprint=token.fingerprint, vouch=vouch))
    plain = msgspec.to_builtins(answer, builtin_types=(bytes,))
    assert isinstance(plain, dict)
    return plain
