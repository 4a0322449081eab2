"""Tests how each log target's documented responses are classified as accepted, retried or dropped.

Sources: OTLP/HTTP's "Failures"; the Collector's `receiver/otlpreceiver/internal/errors`; Loki's `pkg/validation`,
`pkg/distributor` and `pkg/ingester/stream.go`; elastic/integrations#11768, elastic/elasticsearch#53013.
"""

import json
import random
from collections import Counter
from collections.abc import Callable
from typing import Any

import httpx2
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from hivemind.exports.delivery import RequestTooLarge, RetryingDelivery, TargetAway, TargetRefuses
from hivemind.exports.log_lines import START, LogChunk, LogOrigin
from hivemind.exports.log_shipper import LogShipper
from hivemind.exports.log_targets import ElasticsearchTarget, LokiTarget, OtlpTarget
from hivemind.exports.response_classification import PROTOBUF, summarize_error_response
from runtime.container_access import LogLine

WAIT, DROP, SPLIT, SENT = "wait", "drop", "split", "sent"
FRAGMENTS = [b"\x08", b"\x12", b"\x02", b"\xff", b"\x1b", b"\n", b"a", b'"', b'{"error":', b"}", b"\\ud800", b"<title>"]
TARGETS = (ElasticsearchTarget, LokiTarget, OtlpTarget)


class Http:
    """Stands in for HttpTarget."""

    endpoint = "http://logs.test"

    def __init__(self, answer: Callable[[bytes], httpx2.Response]) -> None:
        self._answer = answer

    async def post(self, url: str, body: bytes, content_type: str) -> httpx2.Response:
        answer = self._answer(body)
        answer.request = httpx2.Request("POST", url)
        return answer


def _make_chunk(container: str, *texts: str) -> LogChunk:
    lines = [LogLine("stdout", 1e9 + number, text.encode()) for number, text in enumerate(texts)]
    return LogChunk(LogOrigin(node="n", container=container, id=container), START, lines)


async def _classify_response(target: Any, answer: httpx2.Response) -> tuple[str, str]:
    """What becomes of two lines that get `answer`, and the reason."""
    try:
        refused = await target(Http(lambda body: answer), "logs").send([_make_chunk("web", "a", "b")])
    except TargetAway as error:
        return WAIT, str(error)
    except TargetRefuses as error:
        return SPLIT if isinstance(error, RequestTooLarge) else DROP, str(error)
    return {0: SENT, 2: DROP}[refused.count], refused.reason


@pytest.mark.parametrize(
    ("target", "final"), [(ElasticsearchTarget, set()), (LokiTarget, {400, 422}), (OtlpTarget, {400, 422, 500})]
)
async def test_only_statuses_that_reject_the_lines_drop_them(target: Any, final: set[int]) -> None:
    found = {
        status: await _classify_response(target, httpx2.Response(status, text="why")) for status in range(300, 600)
    }
    expected = dict.fromkeys(found, WAIT) | dict.fromkeys(final, DROP) | {413: SPLIT}
    assert {status: fate for status, (fate, _) in found.items()} == expected
    assert all(reason.endswith(f"responded with {status}: why") for status, (_, reason) in found.items())


@pytest.mark.parametrize("target", TARGETS)
@pytest.mark.parametrize(
    ("status", "body", "fate", "reason"),
    [
        (200, {"html": "<html>\n<title>Sign in</title>"}, WAIT, "responded with a web page: Sign in"),
        (400, {"html": "<html>\n<title>400 The plain HTTP request was sent to HTTPS port</title>"}, WAIT, "HTTPS port"),
        (400, {"text": "Client sent an HTTP request to an HTTPS server.\n"}, WAIT, "HTTPS server."),
        (400, {"text": "http: request body too large"}, SPLIT, "too large"),
        (500, {"text": "grpc: received message larger than max (5000000 vs. 4194304)"}, SPLIT, "4194304)"),
        (502, {}, WAIT, "502: Bad Gateway"),
        (401, {"json": {"error": {"root_cause": [], "reason": "missing credentials"}}}, WAIT, "1: missing credentials"),
        (401, {"text": "no org id\n"}, WAIT, "--tenant-id` names the tenant"),
        (260, {"text": "ingestion blocked for user a until '2030'"}, DROP, "until '2030'"),
    ],
)
async def test_responses_of_servers_and_proxies_are_classified(
    target: Any, status: int, body: Any, fate: str, reason: str
) -> None:
    found, text = await _classify_response(target, httpx2.Response(status, **body))
    assert found == fate
    assert text.endswith(reason)


async def test_the_collector_gives_its_reason_in_protobuf() -> None:
    body = b"\x08\x0d\x12\x19Permanent error: bad line"  # google.rpc.Status with the code INTERNAL
    answer = httpx2.Response(500, headers={"content-type": PROTOBUF}, content=body)
    assert await _classify_response(OtlpTarget, answer) == (
        DROP,
        "http://logs.test responded with 500: Permanent error: bad line",
    )


@given(
    st.lists(st.sampled_from(FRAGMENTS), max_size=6).map(b"".join),
    st.sampled_from([PROTOBUF, "text/html", "application/json"]),
)
def test_every_reason_is_a_printable_line(body: bytes, kind: str) -> None:
    assert summarize_error_response(
        "it", httpx2.Response(500, headers={"content-type": kind}, content=body)
    ).isprintable()


@pytest.mark.parametrize(
    ("status", "kind", "reason", "fate"),
    [
        (409, "version_conflict_engine_exception", "document already exists", SENT),
        (400, "document_parsing_exception", "failed to parse field [host]", DROP),
        (400, "mapper_parsing_exception", "failed to parse field [host]", DROP),
        (400, "illegal_argument_exception", "Document contains at least one immense term", DROP),
        (500, "fail_processor_exception", "not wanted", DROP),
        (400, "index_closed_exception", "closed", WAIT),
        (400, "invalid_index_name_exception", "Invalid index name", WAIT),
        (400, "validation_exception", "Validation Failed: 1: this action would add [2] shards", WAIT),
        (400, "illegal_argument_exception", "Validation Failed: 1: this action would add [2] total shards", WAIT),
        (400, "illegal_argument_exception", "no write index is defined for alias [logs]", WAIT),
        (400, "illegal_argument_exception", "pipeline with id [logs] does not exist", WAIT),
        (401, "security_exception", "unable to authenticate", WAIT),
        (403, "security_exception", "action [indices:admin/auto_create] is unauthorized", WAIT),
        (403, "cluster_block_exception", "blocked by: [FORBIDDEN/12/index read-only / allow delete (api)]", WAIT),
        (404, "index_not_found_exception", "no such index [logs]", WAIT),
        (429, "es_rejected_execution_exception", "rejected execution", WAIT),
        (503, "unavailable_shards_exception", "primary shard is not active", WAIT),
    ],
)
async def test_elasticsearch_bulk_items_are_classified(status: int, kind: str, reason: str, fate: str) -> None:
    items = [{"create": {"status": status, "error": {"type": kind, "reason": reason}}}] * 2
    expected = "" if fate == SENT else f"http://logs.test: {kind}: {reason}"
    assert await _classify_response(
        ElasticsearchTarget, httpx2.Response(200, json={"errors": True, "items": items})
    ) == (
        fate,
        expected,
    )


async def test_json_from_another_server_is_not_an_elasticsearch_success() -> None:
    assert (await _classify_response(ElasticsearchTarget, httpx2.Response(200, json={"status": "ok"})))[0] == WAIT


class FakeLoki:
    """Stores valid lines, also of a request that gets 400.

    The distributor refuses the lines `old` and `long`, and the stream of the container `bad`. An ingester refuses lines
    that begin with `behind`. It reports only its last stream with an error, and that hides the distributor's errors.
    """

    def __init__(self, burst_bytes: int = 10**9) -> None:
        self.stored: set[tuple[str, str]] = set()
        self._burst_bytes = burst_bytes

    def __call__(self, body: bytes) -> httpx2.Response:
        streams = json.loads(body)["streams"]
        sizes = [len(text) for stream in streams for _, text in stream["values"]]
        if sum(sizes) > self._burst_bytes:
            limit = f"Ingestion rate limit exceeded for user fake (limit: {self._burst_bytes // 2} bytes/sec)"
            text = f"{limit} while attempting to ingest '{len(sizes)}' lines totaling '{sum(sizes)}' bytes, reduce log"
            return httpx2.Response(429, text=text)
        invalid, behind = Counter[str](), ""
        for stream in streams:
            name, ignored = stream["stream"]["container"], 0
            if name == "bad":
                invalid[f"stream '{name}' has label value too long: 'x'"] += 1
                continue
            for time_ns, text in stream["values"]:
                if text == "old":
                    invalid[f"entry for stream '{name}' has timestamp too old: 2001, oldest acceptable is: 2020"] += 1
                elif text == "long":
                    invalid[f"Max entry size '3' bytes exceeded for stream '{name}' while adding an entry"] += 1
                elif text == "behind":
                    ignored += 1
                else:
                    self.stored.add((name, time_ns))
            if ignored:
                behind = "entry with timestamp 2001 ignored, reason: 'entry too far behind',\n" * min(ignored, 10)
                behind += f"user 'fake', total ignored: {ignored} out of {len(stream['values'])} for stream: {name}"
        groups = [f"{count} errors like: {text}" if invalid.total() > 1 else text for text, count in invalid.items()]
        return (
            httpx2.Response(400, text=f"{behind or '; '.join(groups)}\n") if behind or groups else httpx2.Response(204)
        )


async def _deliver(loki: FakeLoki, parts: list[LogChunk]) -> RetryingDelivery:
    http: Any = Http(loki)
    delivery, taken = RetryingDelivery("logging", random.Random(1)), trio.Event()
    courier = LogShipper(LokiTarget(http, "logs"), delivery)
    for part in parts:
        await courier.give(part, taken.set)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(courier.run)
        with trio.fail_after(10):
            await taken.wait()
        nursery.cancel_scope.cancel()
    return delivery


@pytest.mark.parametrize(
    "logs",
    [
        {"web": "a old b"},
        {"web": "old old long a", "db": "a long"},
        {"web": "behind " * 15 + "a"},
        {"web": "behind a", "db": "behind behind a", "cache": "old a"},
        {"web": "a b", "bad": "a b c"},
        {"web": "old a", "bad": "a b c"},
    ],
)
async def test_only_the_lines_that_loki_refuses_count_as_dropped(logs: dict[str, str]) -> None:
    loki, parts = FakeLoki(), [_make_chunk(name, *text.split()) for name, text in logs.items()]
    delivery = await _deliver(loki, parts)
    lines = sum(len(part.lines) for part in parts)
    assert (delivery.sent, delivery.dropped) == (len(loki.stored), lines - len(loki.stored))
    assert "responded with 400" in delivery.status("loki").message


async def test_a_rate_limit_while_counting_rejected_lines_blocks_nothing() -> None:
    loki = FakeLoki()
    http: Any = Http(lambda body: httpx2.Response(429) if loki.stored else loki(body))
    refused = await LokiTarget(http, "logs").send([_make_chunk("web", "behind", "a"), _make_chunk("db", "a")])
    assert refused.count == 3, "what is not confirmed does not count as sent"


async def test_a_batch_above_the_burst_size_of_loki_is_split() -> None:
    loki = FakeLoki(burst_bytes=100)
    delivery = await _deliver(loki, [_make_chunk("web", *["x" * 30] * 20)])
    assert (delivery.sent, delivery.dropped, len(loki.stored)) == (20, 0, 20)
    http: Any = Http(loki)
    with pytest.raises(TargetAway, match="rate limit"):
        await LokiTarget(http, "logs").send([_make_chunk("web", "x" * 200)])
