"""Decompresses zstd records stored in secrets, with a size limit.

The records are untrusted, because earlier versions let users write them directly.
"""

import io
from compression import zstd

from consensus.encoding.expansion_limits import MAX_BYTES, ExpansionBudget

_CHUNK_BYTES = 64 * 1024


def decompress(data: bytes) -> bytearray:
    """Decompress `data`. Raises TooLarge if it exceeds the limit, ZstdError, or EOFError if it is truncated."""
    # Allow twice the usual limit, since a Helm revision holds both the rendered objects and the values.
    allowance, plain = ExpansionBudget("compressed records", max_bytes=2 * MAX_BYTES), bytearray()
    with zstd.ZstdFile(io.BytesIO(data)) as reader:
        while piece := reader.read(_CHUNK_BYTES):
            allowance.spend(size=len(piece))
            plain += piece
    return plain
