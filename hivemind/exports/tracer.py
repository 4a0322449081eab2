"""Create trace spans for the API requests that this node handles."""

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from consensus.model.observability_settings import TracingSettings
from hivemind.exports.spans import Span, SpanId, parse_traceparent


class RequestTracer:
    """Samples API requests and records their spans. Implements `api.interfaces.tracing.Tracer`.

    Args:
        keep: called with each finished span.
        now_s: returns the Unix time.
    """

    def __init__(
        self,
        settings: Callable[[], TracingSettings],
        keep: Callable[[Span], None],
        *,
        rng: random.Random,
        now_s: Callable[[], float],
    ) -> None:
        self._settings = settings
        self._keep = keep
        self._rng = rng
        self._now_s = now_s

    @contextmanager
    def open_request_span(self, name: str, traceparent: str | None) -> Iterator[str]:
        settings = self._settings()
        if not settings.endpoint:
            yield ""
            return
        client = parse_traceparent(traceparent)
        if client is None:
            sampled, trace, parent = self._rng.random() < settings.sample_rate, self._rng.randbytes(16), b""
        else:
            (caller, sampled) = client
            trace, parent = caller.trace, caller.span
        if not sampled:
            yield ""
            return
        with self._record_span(name, trace, parent, is_request=True) as span:
            yield span

    @contextmanager
    def open_child_span(self, name: str, parent: str) -> Iterator[str]:
        if not parent:
            yield ""
            return
        above = SpanId.parse(parent)
        with self._record_span(name, above.trace, above.span, is_request=False) as span:
            yield span

    @contextmanager
    def _record_span(self, name: str, trace: bytes, parent: bytes, *, is_request: bool) -> Iterator[str]:
        own, begin_s, error = SpanId(trace, self._rng.randbytes(8)), self._now_s(), ""
        try:
            yield str(own)
        except BaseException as failure:
            error = str(failure) or type(failure).__name__
            raise
        finally:
            self._keep(
                Span(
                    id=own,
                    parent=parent,
                    name=name,
                    begin_s=begin_s,
                    end_s=self._now_s(),
                    error=error,
                    is_request=is_request,
                )
            )
