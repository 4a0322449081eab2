"""The API's tracing interface: spans for requests and the work they cause. `hivemind/exports` implements them."""

from contextlib import AbstractContextManager, nullcontext
from typing import Protocol


class Tracer(Protocol):
    """Creates tracing spans.

    Both context managers yield a string that identifies their span, for use in log entries and as the parent of further
    spans. It is "" if the request is not traced.
    """

    def open_request_span(self, name: str, traceparent: str | None) -> AbstractContextManager[str]:
        """Open the span of a request. `traceparent` is the client's W3C Trace Context header."""
        ...

    def open_child_span(self, name: str, parent: str) -> AbstractContextManager[str]:
        """Open a child span of `parent`."""
        ...


class NoTracer:
    """A no-op tracer."""

    def open_request_span(self, name: str, traceparent: str | None) -> AbstractContextManager[str]:
        return nullcontext("")

    def open_child_span(self, name: str, parent: str) -> AbstractContextManager[str]:
        return nullcontext("")
