"""Encode trace spans in the OTLP and Jaeger wire formats. Does no I/O.

OTLP     https://github.com/open-telemetry/opentelemetry-proto, trace/v1
Jaeger   https://github.com/jaegertracing/jaeger-idl, jaeger.thrift, in Thrift's binary protocol
"""

import struct
from collections.abc import Iterable, Sequence

from hivemind.exports import protobuf
from hivemind.exports.spans import Span

_INTERNAL, _SERVER = 1, 2
_STATUS_ERROR = 2
_STOP = b"\x00"
_BOOL, _I32, _I64, _STRING, _STRUCT, _LIST = 2, 8, 10, 11, 12, 15
_STRING_TAG, _BOOL_TAG = 0, 2
_FLAG_SAMPLED = 1


def encode_otlp(spans: Sequence[Span], service: str, node: str) -> bytes:
    """Encode spans as an OTLP ExportTraceServiceRequest."""
    resource = protobuf.encode_attributes(1, {"service.name": service, "host.name": node})
    scope_spans = b"".join(protobuf.encode_length_delimited(2, _encode_otlp_span(span)) for span in spans)
    return protobuf.encode_length_delimited(
        1, protobuf.encode_length_delimited(1, resource) + protobuf.encode_length_delimited(2, scope_spans)
    )


def _encode_otlp_span(span: Span) -> bytes:
    fields = [
        protobuf.encode_length_delimited(1, span.id.trace),
        protobuf.encode_length_delimited(2, span.id.span),
        protobuf.encode_length_delimited(5, span.name.encode()),
        protobuf.encode_varint_field(6, _SERVER if span.is_request else _INTERNAL),
        protobuf.encode_fixed64_field(7, _to_nanoseconds(span.begin_s)),
        protobuf.encode_fixed64_field(8, _to_nanoseconds(span.end_s)),
        protobuf.encode_attributes(9, span.attributes),
    ]
    if span.parent:
        fields.append(protobuf.encode_length_delimited(4, span.parent))
    if span.error:
        status = protobuf.encode_length_delimited(
            2, span.error.encode("utf-8", "replace")
        ) + protobuf.encode_varint_field(3, _STATUS_ERROR)
        fields.append(protobuf.encode_length_delimited(15, status))
    return b"".join(fields)


def encode_jaeger(spans: Sequence[Span], service: str, node: str) -> bytes:
    """Encode spans as a Jaeger Thrift Batch."""
    process = _encode_thrift_string(1, service) + _encode_thrift_list(2, [_encode_jaeger_tag("hostname", node)]) + _STOP
    return (
        _encode_thrift_field(_STRUCT, 1, process)
        + _encode_thrift_list(2, [_encode_jaeger_span(span) for span in spans])
        + _STOP
    )


def _encode_jaeger_span(span: Span) -> bytes:
    trace, begin_us = span.id.trace, round(span.begin_s * 1e6)
    tags = [_encode_jaeger_tag("span.kind", "server" if span.is_request else "internal")]
    tags += [_encode_jaeger_tag(name, value) for name, value in span.attributes.items()]
    if span.error:
        tags += [_encode_jaeger_tag("error", True), _encode_jaeger_tag("otel.status_description", span.error)]
    return (
        _encode_thrift_field(_I64, 1, trace[8:])
        + _encode_thrift_field(_I64, 2, trace[:8])
        + _encode_thrift_field(_I64, 3, span.id.span)
        + _encode_thrift_field(_I64, 4, span.parent or bytes(8))
        + _encode_thrift_string(5, span.name)
        + _encode_thrift_field(_I32, 7, struct.pack(">i", _FLAG_SAMPLED))
        + _encode_thrift_field(_I64, 8, struct.pack(">q", begin_us))
        + _encode_thrift_field(_I64, 9, struct.pack(">q", round(span.end_s * 1e6) - begin_us))
        + _encode_thrift_list(10, tags)
        + _STOP
    )


def _encode_jaeger_tag(name: str, value: str | bool) -> bytes:
    kind = _BOOL_TAG if isinstance(value, bool) else _STRING_TAG
    content = (
        _encode_thrift_field(_BOOL, 5, bytes([value])) if isinstance(value, bool) else _encode_thrift_string(3, value)
    )
    return _encode_thrift_string(1, name) + _encode_thrift_field(_I32, 2, struct.pack(">i", kind)) + content + _STOP


def _encode_thrift_field(kind: int, number: int, value: bytes) -> bytes:
    return struct.pack(">bh", kind, number) + value


def _encode_thrift_string(number: int, text: str) -> bytes:
    data = text.encode("utf-8", "replace")
    return _encode_thrift_field(_STRING, number, struct.pack(">i", len(data)) + data)


def _encode_thrift_list(number: int, structs: Iterable[bytes]) -> bytes:
    items = list(structs)
    return _encode_thrift_field(_LIST, number, struct.pack(">bi", _STRUCT, len(items)) + b"".join(items))


def _to_nanoseconds(time_s: float) -> int:
    return round(time_s * 1e6) * 1000
