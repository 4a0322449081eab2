"""Tests span encoding against the schemas of the trace formats."""

import io

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from hivemind.exports import trace_formats as formats
from hivemind.exports.spans import Span, SpanId, parse_traceparent

TRACE = bytes(range(0xF0, 0x100))
ROOT = Span(
    id=SpanId(TRACE, b"\xff" * 8),
    parent=b"",
    name="POST /deploy",
    begin_s=1_750_000_000.25,
    end_s=1_750_000_001.5,
    is_request=True,
)
CHILD = Span(
    id=SpanId(TRACE, b"12345678"),
    parent=ROOT.id.span,
    name="pull",
    begin_s=1_750_000_000.5,
    end_s=1_750_000_000.5,
    attributes={"container.name": "web-0"},
    error="no such image: ☃",
)


JAEGER = """
enum TagType { STRING, DOUBLE, BOOL, LONG, BINARY }
struct Tag {
  1: required string key, 2: required TagType vType, 3: optional string vStr, 4: optional double vDouble,
  5: optional bool vBool, 6: optional i64 vLong, 7: optional binary vBinary
}
struct Log { 1: required i64 timestamp, 2: required list<Tag> fields }
enum SpanRefType { CHILD_OF, FOLLOWS_FROM }
struct SpanRef {
  1: required SpanRefType refType, 2: required i64 traceIdLow, 3: required i64 traceIdHigh, 4: required i64 spanId
}
struct Span {
  1: required i64 traceIdLow, 2: required i64 traceIdHigh, 3: required i64 spanId, 4: required i64 parentSpanId,
  5: required string operationName, 6: optional list<SpanRef> references, 7: required i32 flags,
  8: required i64 startTime, 9: required i64 duration, 10: optional list<Tag> tags, 11: optional list<Log> logs
}
struct Process { 1: required string serviceName, 2: optional list<Tag> tags }
struct Batch { 1: required Process process, 2: required list<Span> spans }
"""
"""The fields of Jaeger's interface, with their numbers and types."""


def test_spans_are_encoded_as_otlp() -> None:
    (spans,) = ExportTraceServiceRequest.FromString(formats.encode_otlp([ROOT, CHILD], "prod", "node-1")).resource_spans
    attributes = {each.key: each.value.string_value for each in spans.resource.attributes}
    assert attributes == {"service.name": "prod", "host.name": "node-1"}
    root, child = spans.scope_spans[0].spans
    assert (root.trace_id, root.span_id, root.parent_span_id, root.name) == (TRACE, ROOT.id.span, b"", "POST /deploy")
    assert (root.kind, child.kind) == (2, 1)
    assert root.end_time_unix_nano - root.start_time_unix_nano == 1_250_000_000
    assert (child.parent_span_id, child.status.code) == (ROOT.id.span, 2)
    assert child.status.message == "no such image: ☃"
    assert child.attributes[0].value.string_value == "web-0"


@pytest.mark.needs("gcc")
def test_spans_are_encoded_as_jaeger_thrift() -> None:
    # Only the full suite has this library, because it must be compiled.
    from thriftpy2.parser import load_fp
    from thriftpy2.utils import deserialize

    batch = deserialize(
        load_fp(io.StringIO(JAEGER), "jaeger_thrift").Batch(), formats.encode_jaeger([ROOT, CHILD], "prod", "n")
    )
    assert batch.process.serviceName == "prod"
    root, child = batch.spans
    assert (root.traceIdHigh, root.traceIdLow) == tuple(
        int.from_bytes(part, "big", signed=True) for part in (TRACE[:8], TRACE[8:])
    )
    assert (root.spanId, root.parentSpanId, child.parentSpanId) == (-1, 0, -1)
    assert (root.startTime, root.duration, root.operationName) == (1_750_000_000_250_000, 1_250_000, "POST /deploy")
    tags = {tag.key: tag.vStr if tag.vStr is not None else tag.vBool for tag in child.tags}
    assert tags == {
        "span.kind": "internal",
        "container.name": "web-0",
        "error": True,
        "otel.status_description": "no such image: ☃",
    }


@pytest.mark.parametrize(
    ("header", "sampled"),
    [
        (f"00-{TRACE.hex()}-{'ab' * 8}-01", True),
        (f"00-{TRACE.hex()}-{'ab' * 8}-00", False),
        (f"00-{'0' * 32}-{'ab' * 8}-01", None),
        ("00-xyz", None),
        (None, None),
    ],
)
def test_a_client_may_decide_whether_it_is_traced(header: str | None, sampled: bool | None) -> None:
    found = parse_traceparent(header)
    assert found == (None if sampled is None else (SpanId(TRACE, b"\xab" * 8), sampled))
