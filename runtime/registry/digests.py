"""The digests that name blobs. Offline commands use them too, on any system."""

from __future__ import annotations

import hashlib
import re

DIGEST = re.compile(r"sha256:[0-9a-f]{64}")


class BlobError(Exception):
    """The blob cannot be stored; the text says why."""


class WrongDigest(BlobError):
    """The data does not have the digest that its sender says."""


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"
