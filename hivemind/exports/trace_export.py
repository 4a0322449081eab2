"""Export spans to the target configured by the `tracing.*` settings: Jaeger, or any OTLP receiver."""

import random
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from urllib.parse import urlsplit

import trio

from api.interfaces.exports import ExportStatus
from consensus.model.observability_settings import TracingSettings
from consensus.model.setting import read_settings_section
from consensus.queries.security.owner_authorization import explain_stopped_delegate
from consensus.replica.state_machine import StateMachine
from hivemind.exports import response_classification, trace_formats
from hivemind.exports.delivery import RejectedItems, RetryingDelivery, TargetAway, TargetRefuses
from hivemind.exports.http_target import HttpTarget
from hivemind.exports.reconfiguration import run_export_unless_suspended
from hivemind.exports.spans import Span, SpanId

JAEGER_PATH = "/api/traces"
OTLP_PATH = "/v1/traces"
MAX_QUEUED_SPANS = 4096
"""The size of the span queue, about 2 MB.

If it overflows while the target is down, the oldest spans are dropped.
"""
BATCH_SPANS = 512
BATCH_INTERVAL_S = 1.0


class TraceExport:
    """Sends this node's spans to the configured target.

    Args:
        login: returns the content of the named secret. Raises LookupError.
        now_s: returns the Unix time.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        *,
        login: Callable[[str], bytes],
        rng: random.Random,
        now_s: Callable[[], float],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._login = login
        self._rng = rng
        self._now_s = now_s
        self._waiting: deque[Span] = deque()
        self._delivery = RetryingDelivery("tracing", rng)

    def get_tracing_settings(self) -> TracingSettings:
        return read_settings_section(self._fsm.state.settings, TracingSettings)

    def enqueue_span(self, span: Span) -> None:
        """Queue `span` for export. Never blocks."""
        if len(self._waiting) >= MAX_QUEUED_SPANS:
            self._waiting.popleft()
            self._delivery.drop(1, self._delivery.problem or "more spans than the target accepts")
        self._waiting.append(span)

    def status(self) -> ExportStatus:
        return self._delivery.status(self.get_tracing_settings().endpoint, stop=self._explain_suspension())

    def _explain_suspension(self) -> str:
        return explain_stopped_delegate(self._fsm.state, "export", "tracing", self._now_s())

    async def send_test_item(self) -> str:
        """Send a test span. Return the error message, or "" if the target accepted it."""
        settings, now_s = self.get_tracing_settings(), self._now_s()
        own = SpanId(self._rng.randbytes(16), self._rng.randbytes(8))
        span = Span(id=own, parent=b"", name="test of Hivemind's trace export", begin_s=now_s, end_s=now_s)
        async with self._make_http_target(settings) as target:
            try:
                return (await self._send_spans(target, settings, [span])).reason
            except (TargetAway, TargetRefuses) as error:
                return str(error)

    async def run(self) -> None:
        """Export spans until cancelled."""
        await run_export_unless_suspended(
            self._fsm, self.get_tracing_settings, self._explain_suspension, self._export_with_settings
        )

    async def _export_with_settings(self, settings: TracingSettings) -> None:
        if not settings.endpoint:
            self._waiting.clear()
            return
        async with self._make_http_target(settings) as target:
            while True:
                await trio.sleep(BATCH_INTERVAL_S)
                while batch := [self._waiting.popleft() for _ in range(min(BATCH_SPANS, len(self._waiting)))]:
                    try:
                        await self._delivery.send_with_retries(
                            partial(self._send_spans, target, settings, batch), len(batch)
                        )
                    except trio.Cancelled:
                        self._waiting.extendleft(reversed(batch))  # requeue for the reconfigured target
                        raise

    def _make_http_target(self, settings: TracingSettings) -> HttpTarget:
        return HttpTarget(settings.endpoint, lambda: self._login(settings.secret) if settings.secret else None)

    async def _send_spans(self, target: HttpTarget, settings: TracingSettings, spans: Sequence[Span]) -> RejectedItems:
        try:
            where, path = settings.endpoint, urlsplit(settings.endpoint).path
        except ValueError as error:
            raise TargetAway(f"{settings.endpoint} is not a valid URL: {error}") from None
        encode, content_type, final = (
            trace_formats.encode_otlp,
            response_classification.PROTOBUF,
            response_classification.OTLP_PERMANENT_STATUSES,
        )
        if path.rstrip("/").endswith(JAEGER_PATH):
            encode, content_type, final = (
                trace_formats.encode_jaeger,
                "application/x-thrift",
                response_classification.PERMANENT_STATUSES,
            )
        elif not path.strip("/"):
            where = where.rstrip("/") + OTLP_PATH
        body = encode(spans, settings.service_name, self._node_id)
        answer = await target.post(where, body, content_type)
        response_classification.raise_unless_items_stored(target.endpoint, answer, final)
        return response_classification.parse_otlp_rejected_items(answer)
