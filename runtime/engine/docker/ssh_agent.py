"""An SSH agent with fixed keys, for `RUN --mount=type=ssh`. Build steps get signatures, never the keys.

Sources: draft-ietf-sshm-ssh-agent; RFC 4251 (encoding), RFC 5656 (ECDSA), RFC 8332 (RSA with SHA-2), RFC 8709.
"""

import base64
from collections.abc import Iterator, Sequence

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa, utils

PrivateKey = ed25519.Ed25519PrivateKey | ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
_FAILURE, _LIST, _LISTED, _SIGN, _SIGNED = b"\x05", b"\x0b", b"\x0c", b"\x0d", b"\x0e"
_RSA_SHA2_256, _RSA_SHA2_512 = 2, 4
_CURVE_HASHES = {"secp256r1": hashes.SHA256(), "secp384r1": hashes.SHA384(), "secp521r1": hashes.SHA512()}
_MAX_REQUEST_BYTES = 256 * 1024
"""The maximum size of a request, the same as in OpenSSH's agent."""
_MAX_RSA_BITS = 8192
"""The maximum size of an RSA key. Validating a larger key takes many seconds."""


def parse_private_key(data: bytes) -> PrivateKey:
    """Parse a private key in OpenSSH or PEM format. Raises ValueError, whose message never includes the key."""
    try:
        load = serialization.load_ssh_private_key if b"OPENSSH" in data[:100] else serialization.load_pem_private_key
        key = load(data, None) if len(data) <= _MAX_RSA_BITS else None
    except ValueError, TypeError, UnsupportedAlgorithm:
        key = None
    if not isinstance(key, PrivateKey) or (
        isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name not in _CURVE_HASHES
    ):
        raise ValueError("expected a private Ed25519, ECDSA or RSA key without a passphrase")
    return key


class SshAgent:
    """Serves one client connection to the SSH agent."""

    def __init__(self, keys: Sequence[PrivateKey]) -> None:
        self._keys = {_encode_public_key(key): key for key in keys}
        self._received = b""

    def handle(self, data: bytes) -> Iterator[bytes]:
        """Take bytes from the client, and yield the responses. Raises ValueError for an oversized request."""
        self._received += data
        while len(self._received) >= 4:
            size = int.from_bytes(self._received[:4])
            if size > _MAX_REQUEST_BYTES:
                raise ValueError("the request to the SSH agent is too large")
            if len(self._received) < 4 + size:
                return
            request, self._received = _split_length_prefixed_string(self._received)
            yield _encode_string(self._respond(request))

    def _respond(self, request: bytes) -> bytes:
        if request[:1] == _LIST:
            listed = (_encode_string(public) + _encode_string(b"") for public in self._keys)
            return _LISTED + len(self._keys).to_bytes(4) + b"".join(listed)
        public, rest = _split_length_prefixed_string(request[1:])
        if request[:1] != _SIGN or public not in self._keys:
            return _FAILURE
        data, flags = _split_length_prefixed_string(rest)
        name, signature = _sign(self._keys[public], data, int.from_bytes(flags[:4]))
        return _SIGNED + _encode_string(_encode_string(name) + _encode_string(signature))


def _sign(key: PrivateKey, data: bytes, flags: int) -> tuple[bytes, bytes]:
    """Return the name of the algorithm, and the signature."""
    name = _split_length_prefixed_string(_encode_public_key(key))[0]
    if isinstance(key, ed25519.Ed25519PrivateKey):
        return name, key.sign(data)
    if isinstance(key, ec.EllipticCurvePrivateKey):
        numbers = utils.decode_dss_signature(key.sign(data, ec.ECDSA(_CURVE_HASHES[key.curve.name])))
        return name, b"".join(_encode_string(number.to_bytes(number.bit_length() // 8 + 1)) for number in numbers)
    if flags & _RSA_SHA2_256:
        return b"rsa-sha2-256", key.sign(data, padding.PKCS1v15(), hashes.SHA256())
    if flags & _RSA_SHA2_512:
        return b"rsa-sha2-512", key.sign(data, padding.PKCS1v15(), hashes.SHA512())
    return name, key.sign(data, padding.PKCS1v15(), hashes.SHA1())


def _encode_public_key(key: PrivateKey) -> bytes:
    line = key.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    return base64.b64decode(line.split()[1])


def _encode_string(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


def _split_length_prefixed_string(data: bytes) -> tuple[bytes, bytes]:
    end = 4 + int.from_bytes(data[:4])
    return data[4:end], data[end:]
