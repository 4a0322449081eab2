"""Decompresses the records in secrets, which users of earlier versions could write themselves."""

from __future__ import annotations

import zstandard

from consensus.model.expansion import MAX_BYTES, Allowance

_PIECE_BYTES = 64 * 1024


def decompress(data: bytes) -> bytearray:
    """Raises TooLarge and zstandard.ZstdError."""
    # A Helm revision has the rendered objects and the values.
    allowance, plain = Allowance("compressed records", max_bytes=2 * MAX_BYTES), bytearray()
    reader = zstandard.ZstdDecompressor().stream_reader(data)
    while piece := reader.read(_PIECE_BYTES):
        allowance.spend(size=len(piece))
        plain += piece
    return plain
