"""Compresses large responses for clients that accept it (RFC 9110, 12.5.3; zstd: RFC 8878)."""

import gzip
from compression import zstd

import trio

MIN_BYTES = 1024
THREAD_BYTES = 256 * 1024
"""Bodies of at least this size are compressed in a worker thread, to avoid blocking the event loop."""
_PREFERRED = ("zstd", "gzip")


def choose_content_coding(accept_encoding: str | None) -> str | None:
    """Return the client's preferred content coding, or None. zstd wins a tie with gzip."""
    if not accept_encoding:
        return None
    weights: dict[str, float] = {}
    for part in accept_encoding.lower().split(","):
        name, _, parameters = part.partition(";")
        weights[name.strip()] = _parse_quality_value(parameters)
    offered = [(weights.get(name, weights.get("*", 0.0)), name) for name in _PREFERRED]
    weight, name = max(offered, key=lambda pair: (pair[0], pair[1] == "zstd"))
    return name if weight > 0 else None


def _parse_quality_value(parameters: str) -> float:
    name, _, value = parameters.partition("=")
    if name.strip() != "q":
        return 1.0
    try:
        return float(value)
    except ValueError:
        return 0.0


async def compress(body: bytes, coding: str) -> bytes:
    if len(body) < THREAD_BYTES:
        return compress_sync(body, coding)
    return await trio.to_thread.run_sync(compress_sync, body, coding)


def compress_sync(body: bytes, coding: str) -> bytes:
    if coding == "zstd":
        return zstd.compress(body, level=1)
    return gzip.compress(body, compresslevel=1, mtime=0)
