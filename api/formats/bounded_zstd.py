"""Decompresses zstd records stored in secrets, with a size limit.

The records are untrusted, because earlier versions let users write them directly.
"""

import zstandard

from consensus.encoding.expansion_limits import MAX_BYTES, ExpansionBudget

_CHUNK_BYTES = 64 * 1024


def decompress(data: bytes) -> bytearray:
    """Decompress `data`. Raises TooLarge if it exceeds the limit, or zstandard.ZstdError."""
    # Allow twice the usual limit, since a Helm revision holds both the rendered objects and the values.
    allowance, plain = ExpansionBudget("compressed records", max_bytes=2 * MAX_BYTES), bytearray()
    reader = zstandard.ZstdDecompressor().stream_reader(data)
    while piece := reader.read(_CHUNK_BYTES):
        allowance.spend(size=len(piece))
        plain += piece
    return plain
