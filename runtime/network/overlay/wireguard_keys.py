"""This node's WireGuard key pair, stored in its data directory from its first start until it leaves the cluster."""

import base64
import binascii
from pathlib import Path

from msgspec import Struct
from nacl.public import PrivateKey

from consensus import atomic_files

FILE = "overlay.key"
_KEY_BYTES = PrivateKey.SIZE


class TunnelKey(Struct, frozen=True):
    """A WireGuard key pair, in base64 as in WireGuard's tools. The string form omits the private key."""

    private: str
    public: str

    def __repr__(self) -> str:
        return f"TunnelKey(public={self.public!r})"

    __str__ = __repr__


def load_or_create(folder: Path) -> TunnelKey:
    """Load the key pair, or create one if the file is missing or damaged. Raises OSError."""
    path = folder / FILE
    try:
        raw = base64.b64decode(path.read_text(), validate=True)
    except FileNotFoundError, binascii.Error, ValueError:
        raw = b""
    if len(raw) == _KEY_BYTES:
        return _make_key_pair(raw)
    raw = bytes(PrivateKey.generate())
    atomic_files.write(path, base64.b64encode(raw))
    return _make_key_pair(raw)


def delete_key_pair(folder: Path) -> None:
    """Delete the key pair. If the node joins a cluster again, it gets a new one."""
    (folder / FILE).unlink(missing_ok=True)


def _make_key_pair(raw: bytes) -> TunnelKey:
    public = bytes(PrivateKey(raw).public_key)
    return TunnelKey(base64.b64encode(raw).decode(), base64.b64encode(public).decode())
