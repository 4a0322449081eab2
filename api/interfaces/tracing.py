"""The interface to traces: spans of requests, and of what they cause. `hivemind/exports` implements it."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from typing import Protocol


class Tracer(Protocol):
    """Both contexts yield the text that identifies their span in log entries and in further spans.

    It is "" if the request is not traced.
    """

    def request(self, name: str, traceparent: str | None) -> AbstractContextManager[str]:
        """Open the span of a request. `traceparent`: the client's header (W3C Trace Context)."""
        ...

    def span(self, name: str, parent: str) -> AbstractContextManager[str]:
        """Open a span within `parent`."""
        ...


class NoTracer:
    """Traces nothing."""

    def request(self, name: str, traceparent: str | None) -> AbstractContextManager[str]:
        return nullcontext("")

    def span(self, name: str, parent: str) -> AbstractContextManager[str]:
        return nullcontext("")
