"""Blob digests and blob errors for the image registry. Offline commands also use them, on any platform."""

import hashlib
import re

DIGEST = re.compile(r"sha256:[0-9a-f]{64}")


class BlobError(Exception):
    """The blob cannot be stored. The message gives the reason."""


class WrongDigest(BlobError):
    """The data does not match the digest that its sender declared."""


def compute_digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"
