"""Spans, and the texts that name them between nodes. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping

from msgspec import Struct

_TRACEPARENT = re.compile(r"00-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})")
_SAMPLED = 1


class SpanId(Struct, frozen=True):
    """`trace` has 16 bytes and `span` 8."""

    trace: bytes
    span: bytes

    def __str__(self) -> str:
        """As in log entries."""
        return f"{self.trace.hex()}-{self.span.hex()}"

    @classmethod
    def parse(cls, text: str) -> SpanId:
        trace, _, span = text.partition("-")
        return cls(bytes.fromhex(trace), bytes.fromhex(span))


class Span(Struct, frozen=True, kw_only=True):
    """A timed step of a trace.

    Attributes:
        parent: the span's id in the same trace; b"" for the first.
        error: why it failed; "" if it did not.
        is_request: whether it answers a client.
    """

    id: SpanId
    parent: bytes
    name: str
    begin_s: float
    end_s: float
    attributes: Mapping[str, str] = {}
    error: str = ""
    is_request: bool = False


def read_traceparent(header: str | None) -> tuple[SpanId, bool] | None:
    """The client's span, and whether it is sampled. None without a valid header."""
    match = None if header is None else _TRACEPARENT.fullmatch(header.strip())
    if match is None or match[1] == "0" * 32 or match[2] == "0" * 16:
        return None
    return SpanId(bytes.fromhex(match[1]), bytes.fromhex(match[2])), bool(int(match[3], 16) & _SAMPLED)
