"""Trace spans, and the string forms in which span IDs are propagated. Does no I/O."""

import re
from collections.abc import Mapping

from msgspec import Struct

_TRACEPARENT = re.compile(r"00-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})")
_SAMPLED = 1


class SpanId(Struct, frozen=True):
    """Identifies a span: a 16-byte `trace` ID and an 8-byte `span` ID."""

    trace: bytes
    span: bytes

    def __str__(self) -> str:
        """Return the string form that is stored in Raft log entries."""
        return f"{self.trace.hex()}-{self.span.hex()}"

    @classmethod
    def parse(cls, text: str) -> SpanId:
        trace, _, span = text.partition("-")
        return cls(bytes.fromhex(trace), bytes.fromhex(span))


class Span(Struct, frozen=True, kw_only=True):
    """A timed step of a trace.

    Attributes:
        parent: the parent span's ID, or b"" for a root span.
        error: the error message, or "" on success.
        is_request: whether the span covers a client's request, which makes it a server span.
    """

    id: SpanId
    parent: bytes
    name: str
    begin_s: float
    end_s: float
    attributes: Mapping[str, str] = {}
    error: str = ""
    is_request: bool = False


def parse_traceparent(header: str | None) -> tuple[SpanId, bool] | None:
    """Parse a W3C traceparent header into the client's span ID and its sampled flag.

    Returns None if the header is missing or invalid.
    """
    match = None if header is None else _TRACEPARENT.fullmatch(header.strip())
    if match is None or match[1] == "0" * 32 or match[2] == "0" * 16:
        return None
    return SpanId(bytes.fromhex(match[1]), bytes.fromhex(match[2])), bool(int(match[3], 16) & _SAMPLED)
