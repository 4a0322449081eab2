"""Tests the request bodies of log exports for Elasticsearch, Loki, OTLP and syslog."""

import json
import math

import pytest
from hypothesis import given
from hypothesis import strategies as st
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from hivemind.exports import log_formats as formats
from hivemind.exports.log_lines import LogChunk, LogOrigin, LogPosition
from runtime.container_access import LogLine

ORIGIN = LogOrigin(node="node-1", container="web-0", id="t1", namespace="shop", app="web")
DAEMON = LogOrigin(node="node-1", container="hivemind", id="hivemind-node-1", level="error")
TEXT = 'grüße ☃ "quoted" \\ ] \x1b[31m'.encode() + b"\xff"
LINES = [
    LogLine("stdout", 1_750_000_000.25, TEXT),
    LogLine("stderr", 1_750_000_000.25, b""),
    LogLine("stdout", 2e9, b"x"),
]
PARTS = [
    LogChunk(ORIGIN, LogPosition(0.0, 0), LINES),
    LogChunk(DAEMON, LogPosition(2e9, 3), [LogLine("stderr", 2e9, b"{}")]),
]
READ = TEXT.decode("utf-8", "replace")


def test_elasticsearch_gets_a_document_with_a_stable_id_for_each_line() -> None:
    rows = [json.loads(row) for row in formats.encode_elasticsearch_bulk(PARTS, "logs").splitlines()]
    actions, documents = rows[::2], rows[1::2]
    assert [action["create"]["_id"] for action in actions] == [
        "t1-1750000000250000000-stdout-1",
        "t1-1750000000250000000-stderr-2",
        "t1-2000000000000000000-stdout-1",
        "hivemind-node-1-2000000000000000000-stderr-4",
    ]
    assert {action["create"]["_index"] for action in actions} == {"logs"}
    assert documents[0] == {
        "@timestamp": "2025-06-15T15:06:40.250000Z",
        "message": READ,
        "stream": "stdout",
        "host": {"name": "node-1"},
        "container": {"id": "t1", "name": "web-0"},
        "service": {"name": "web", "namespace": "shop"},
    }
    assert documents[3]["log"] == {"level": "error"}


@pytest.mark.slow
@given(
    st.floats(1e9, 4e9),
    st.lists(st.tuples(st.sampled_from(["stdout", "stderr"]), st.integers(0, 5)), min_size=2, max_size=30),
)
def test_no_target_treats_distinct_lines_as_duplicates(first_s: float, writes: list[tuple[str, int]]) -> None:
    """Equal lines are as close as floats can be. The outputs have a thread each, so their times may be out of order."""
    clocks_s, lines = {"stdout": first_s, "stderr": first_s}, []
    for stream, steps in writes:
        # The other output's line has taken time to write.
        follows_other = bool(lines) and lines[-1].stream != stream
        clocks_s[stream] += max(steps, follows_other) * math.ulp(clocks_s[stream])
        lines.append(LogLine(stream, clocks_s[stream], b"ok"))
    parts = [LogChunk(ORIGIN, LogPosition(0.0, 0), lines)]
    actions = formats.encode_elasticsearch_bulk(parts, "logs").splitlines()[::2]
    assert len(set(actions)) == len(lines)
    # Loki keeps one of the lines of a stream that have the same time and text.
    assert sum(len(set(each.values)) for each in formats.group_into_loki_streams(parts, "prod")) == len(lines)


@pytest.mark.parametrize(
    ("items", "result"),
    [
        ([201, 409], (False, 0, "")),
        ([201, 429], (True, 0, "no")),
        ([503, 400], (True, 1, "no")),
        ([400, 400, 201], (False, 2, "no")),
    ],
)
def test_elasticsearch_may_refuse_single_lines(items: list[int], result: tuple[bool, int, str]) -> None:
    rows = [{"create": {"status": code, **({"error": {"reason": "no"}} if code > 201 else {})}} for code in items]
    answer = formats.parse_bulk_response(json.dumps({"took": 1, "errors": True, "items": rows}).encode())
    assert (answer.repeat, answer.refused, answer.reason) == result


def test_loki_gets_a_stream_for_each_container_and_output() -> None:
    streams = json.loads(formats.encode_loki_push(formats.group_into_loki_streams(PARTS, "prod")))["streams"]
    labels = {"source": "prod", "node": "node-1", "namespace": "shop", "app": "web", "container": "web-0"}
    assert streams[0] == {
        "stream": {**labels, "stream": "stdout"},
        "values": [["1750000000250000001", READ], ["2000000000000000001", "x"]],
    }
    assert streams[1] == {"stream": {**labels, "stream": "stderr"}, "values": [["1750000000250000002", ""]]}
    assert streams[2]["stream"]["level"] == "error"


@pytest.mark.parametrize("text", [b"x" * 600_000, b"\xff" * 200_000, "☃".encode() * 100_000], ids=len)
def test_a_long_line_is_split_into_several_loki_entries_without_loss(text: bytes) -> None:
    (stream,) = formats.group_into_loki_streams(
        [LogChunk(ORIGIN, LogPosition(0.0, 0), [LogLine("stdout", 2e9, text)])], "prod"
    )
    times, pieces = zip(*stream.values, strict=True)
    assert "".join(pieces) == text.decode("utf-8", "replace")
    assert max(len(piece.encode()) for piece in pieces) <= formats.LOKI_LINE_BYTES
    assert list(times) == sorted(set(times))


def test_otlp_logs_match_the_protobuf_schema() -> None:
    request = ExportLogsServiceRequest.FromString(formats.encode_otlp(PARTS, "prod"))
    web, daemon = request.resource_logs
    attributes = {each.key: each.value.string_value for each in web.resource.attributes}
    assert attributes == {
        "service.name": "web",
        "service.namespace": "shop",
        "host.name": "node-1",
        "container.id": "t1",
        "container.name": "web-0",
    }
    first, second, _ = web.scope_logs[0].log_records
    assert (first.time_unix_nano, first.body.string_value) == (1_750_000_000_250_000_000, READ)
    assert (first.severity_number, second.severity_number) == (9, 10)
    assert second.attributes[0].value.string_value == "stderr"
    assert second.body.WhichOneof("value") == "string_value"
    record = daemon.scope_logs[0].log_records[0]
    assert (record.severity_number, record.severity_text) == (17, "error")


def test_syslog_messages_are_framed_by_their_length() -> None:
    data = formats.frame_syslog_messages(formats.encode_syslog(PARTS, "prod"))
    messages = []
    while data:
        length, _, data = data.partition(b" ")
        messages.append(data[: int(length)])
        data = data[int(length) :]
    head = b'<14>1 2025-06-15T15:06:40.250000Z node-1 web web-0 - [hivemind@32473 namespace="shop" id="t1"] '
    assert messages[0] == head + TEXT
    assert [message[:5] for message in messages] == [b"<14>1", b"<13>1", b"<14>1", b"<11>1"]
    assert b" prod hivemind - " in messages[3]


def test_long_lines_become_several_syslog_messages() -> None:
    text = "x" + "ü☃" * 5000
    part = LogChunk(ORIGIN, LogPosition(0.0, 0), [LogLine("stdout", 2e9, text.encode())])
    messages = list(formats.encode_syslog([part], "prod"))
    assert len(messages) == 4
    assert max(map(len, messages)) <= formats.SYSLOG_BYTES
    assert "".join(message.decode().partition("] ")[2] for message in messages) == text
