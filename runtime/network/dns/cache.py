"""Caches of encoded DNS answers, keyed by the bytes of their question. A full cache drops its oldest entry."""

from collections.abc import Sequence

from msgspec import Struct

from runtime.network.dns.ttl import find_ttls, lower_ttls

MAX_CLUSTER_ANSWERS = 8192
MAX_FORWARDED_ANSWERS = 4096
_MAX_TTL_S = 300
_MAX_NEGATIVE_TTL_S = 30
_RCODE = 0x0F
_TRUNCATED = 0x02
_HEADER_BYTES, _TYPE_AND_CLASS_BYTES, _MAX_LABEL_BYTES = 12, 4, 63
_ONE_QUESTION_WITH_EDNS = bytes([0, 1, 0, 0, 0, 0, 0, 1])
"""The four counts of the header: one question, no answer, no authority, one additional record."""
_OPT = bytes([0, 0, 41])
"""An OPT record's name (the root) and type."""
_OPT_BYTES = 9
"""The size of an OPT record up to, but not including, the length of its options."""


def make_query_cache_key(query: bytes) -> bytes:
    """Return the cache key of a query: everything except its id and the data of its EDNS options (RFC 6891).

    The resolver ignores those options. Clients send a new cookie option (RFC 7873) with each query, which would
    otherwise always miss the cache.
    """
    if query[4:12] != _ONE_QUESTION_WITH_EDNS:
        return query[2:]
    at = _HEADER_BYTES
    while at < len(query) and 0 < query[at] <= _MAX_LABEL_BYTES:
        at += query[at] + 1
    options = at + 1 + _TYPE_AND_CLASS_BYTES
    return query[2 : options + _OPT_BYTES] if query[options : options + 3] == _OPT else query[2:]


class ClusterResponseCache:
    """The cache of answers for cluster names. Entries never expire: the server clears them when the state changes."""

    def __init__(self) -> None:
        self._variants: dict[bytes, list[bytes]] = {}

    def get(self, key: bytes) -> bytes | None:
        """Return the cached answer without its id, rotating through its variants, or None on a cache miss."""
        variants = self._variants.get(key)
        if variants is None:
            return None
        if len(variants) > 1:
            variants.append(variants.pop(0))
        return variants[0]

    def put(self, key: bytes, variants: Sequence[bytes]) -> None:
        if len(self._variants) >= MAX_CLUSTER_ANSWERS:
            del self._variants[next(iter(self._variants))]
        self._variants[key] = list(variants)

    def clear(self) -> None:
        self._variants.clear()


class _ForwardedResponse(Struct, frozen=True):
    """A cached upstream answer. `ttls` holds the offset and the value in seconds of each TTL in the message."""

    wire: bytes
    ttls: list[tuple[int, int]]
    stored_at_s: float
    expires_at_s: float


class ForwardedResponseCache:
    """The cache of upstream answers. Each expires with its shortest TTL, and is returned with its remaining TTLs."""

    def __init__(self) -> None:
        self._answers: dict[bytes, _ForwardedResponse] = {}

    def get(self, key: bytes, now_s: float) -> bytes | None:
        """Return the cached answer without its id, or None if it is missing or expired."""
        answer = self._answers.get(key)
        if answer is None:
            return None
        if now_s >= answer.expires_at_s:
            del self._answers[key]
            return None
        return lower_ttls(answer.wire, answer.ttls, int(now_s - answer.stored_at_s))[2:]

    def put(self, key: bytes, wire: bytes, now_s: float) -> None:
        """Cache a complete DNS message, unless it is malformed, truncated, or has no TTL above 0."""
        try:
            found = find_ttls(wire)
        except ValueError:
            return
        limit_s = _MAX_TTL_S if wire[3] & _RCODE == 0 and wire[6:8] != b"\0\0" else _MAX_NEGATIVE_TTL_S
        lifetime_s = min([limit_s, *(ttl for _, ttl in found)]) if found else 0
        if lifetime_s <= 0 or wire[2] & _TRUNCATED:
            return
        if len(self._answers) >= MAX_FORWARDED_ANSWERS:
            del self._answers[next(iter(self._answers))]
        self._answers[key] = _ForwardedResponse(wire, found, now_s, now_s + lifetime_s)

    def clear(self) -> None:
        self._answers.clear()
