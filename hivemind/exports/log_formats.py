"""Encode log lines for each kind of export target, and parse Elasticsearch's responses. Does no I/O.

Elasticsearch   https://www.elastic.co/docs/api/doc/elasticsearch/operation/operation-bulk
Loki            https://grafana.com/docs/loki/latest/reference/loki-http-api/#ingest-logs
OTLP            https://opentelemetry.io/docs/specs/otlp/#otlphttp
syslog          RFC 5424, with the framing of RFC 6587 on streams
"""

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import Any

import msgspec
from msgspec import Struct

from hivemind.exports import protobuf
from hivemind.exports.log_lines import LogChunk, LogOrigin, to_nanoseconds

LOKI_LINE_BYTES = 250_000
"""The maximum line size for Loki, which by default rejects lines over 256 KB (`max_line_size`)."""
SYSLOG_BYTES = 8000
"""The maximum syslog message size. rsyslog splits messages of more than 8,096 bytes, including the header."""
_ENTERPRISE = 32473
"""The private enterprise number that RFC 5612 reserves for documentation. Hivemind has none of its own."""
_SEVERITIES = {"debug": (5, 7), "info": (9, 6), "warning": (13, 4), "error": (17, 3), "critical": (21, 2)}
"""Maps a log level to its (OTLP, syslog) severity."""


def get_otlp_and_syslog_severity(origin: LogOrigin, stream: str) -> tuple[int, int]:
    """Return a line's (OTLP, syslog) severity.

    A container's stderr output counts only as a notice, because it is often not an error.
    """
    return _SEVERITIES.get(origin.level, (9, 6) if stream == "stdout" else (10, 5))


# -- Elasticsearch

_INDEX_ERRORS = re.compile(
    "index_closed_exception|invalid_index_name_exception|validation_exception"
    "|illegal_argument_exception: (no write index|pipeline with id|Validation Failed)"
)
"""Matches status 400 errors about the index or the cluster, such as too many shards, rather than a line."""


class _BulkItem(Struct, frozen=True):
    status: int = 0
    error: Any = None


class _BulkResponse(Struct, frozen=True):
    errors: bool
    items: list[dict[str, _BulkItem]] = []


class BulkResult(Struct, frozen=True):
    """The outcome of an Elasticsearch bulk request.

    `repeat` is True if some items should be retried. `refused` counts the permanently rejected items. `reason` is the
    first retryable error, or else the first permanent error.
    """

    repeat: bool
    refused: int
    reason: str


def encode_elasticsearch_bulk(parts: Sequence[LogChunk], index: str) -> bytes:
    """Encode a body for Elasticsearch's ``_bulk`` API.

    Document IDs are stable, so a retry stores no line twice.
    """
    encode = msgspec.json.encode
    rows: list[bytes] = []
    for part in parts:
        origin = part.origin
        about = {
            "host": {"name": origin.node},
            "container": {"id": origin.id, "name": origin.container},
            "service": {"name": origin.app, "namespace": origin.namespace},
        }
        if origin.level:
            about["log"] = {"level": origin.level}
        for time_ns, number, line in part.enumerate_lines():
            # The ID needs the line number: Elasticsearch drops duplicate IDs, and Docker may write several lines per
            # microsecond.
            id_ = f"{origin.id}-{time_ns}-{line.stream}-{number}"
            rows.append(encode({"create": {"_index": index, "_id": id_}}))
            text = line.text.decode("utf-8", "replace")
            rows.append(
                encode({"@timestamp": _format_rfc3339(time_ns), "message": text, "stream": line.stream, **about})
            )
    return b"\n".join(rows) + b"\n"


def parse_bulk_response(body: bytes) -> BulkResult:
    """Parse a ``_bulk`` response. Raises msgspec.DecodeError if the body is not from Elasticsearch."""
    answer = msgspec.json.decode(body, type=_BulkResponse)
    if not answer.errors:
        return BulkResult(False, 0, "")
    failed = [item for row in answer.items for item in row.values() if item.status >= 400 and item.status != 409]
    refused = sum(map(_is_permanent_error, failed))  # 409 means that an earlier attempt has stored the line.
    first = min(failed, key=_is_permanent_error, default=None)
    return BulkResult(refused < len(failed), refused, "" if first is None else _describe_bulk_error(first))


def _is_permanent_error(item: _BulkItem) -> bool:
    """Return whether an item's error is caused by the line itself, so that a retry is pointless.

    Other errors, such as a missing privilege or index, are also reported per line, but can be retried.
    """
    if item.status == 400:
        return not _INDEX_ERRORS.match(_describe_bulk_error(item))
    # An ingest pipeline rejects a document with 500.
    return item.status == 413 or _describe_bulk_error(item).startswith("fail_processor_exception")


def _describe_bulk_error(item: _BulkItem) -> str:
    if isinstance(item.error, dict):
        return ": ".join(str(item.error[key]) for key in ("type", "reason") if item.error.get(key))
    return str(item.error or f"status {item.status}")


# -- Loki


class LokiStream(Struct, frozen=True):
    """A Loki stream: its labels, and its (nanosecond timestamp, line) pairs."""

    stream: dict[str, str]
    values: list[tuple[str, str]]


def group_into_loki_streams(parts: Sequence[LogChunk], source: str) -> list[LokiStream]:
    """Group lines into one Loki stream per container and output stream. `source` is added as a label to all."""
    found: dict[tuple[LogOrigin, str], list[tuple[str, str]]] = {}
    for part in parts:
        for time_ns, number, line in part.enumerate_lines():
            values = found.setdefault((part.origin, line.stream), [])
            # Loki measures a line's length after invalid bytes are replaced.
            pieces = _split_utf8(line.text.decode("utf-8", "replace").encode(), LOKI_LINE_BYTES)
            # Offset equal timestamps by nanoseconds, to preserve the order of the lines.
            values += ((str(time_ns + min(at, 999)), piece.decode()) for at, piece in enumerate(pieces, number))
    return [LokiStream(_make_loki_labels(origin, stream, source), values) for (origin, stream), values in found.items()]


def _make_loki_labels(origin: LogOrigin, stream: str, source: str) -> dict[str, str]:
    labels = {
        "source": source,
        "node": origin.node,
        "namespace": origin.namespace,
        "app": origin.app,
        "container": origin.container,
        "level": origin.level,
        "stream": stream,
    }
    return {name: value for name, value in labels.items() if value}


def encode_loki_push(streams: Sequence[LokiStream]) -> bytes:
    return msgspec.json.encode({"streams": streams})


# -- OTLP


def encode_otlp(parts: Sequence[LogChunk], source: str) -> bytes:
    """Encode log lines as an OTLP ExportLogsServiceRequest."""
    return b"".join(protobuf.encode_length_delimited(1, _encode_resource_logs(part, source)) for part in parts)


def _encode_resource_logs(part: LogChunk, source: str) -> bytes:
    origin = part.origin
    resource = {
        "service.name": origin.app or source,
        "service.namespace": origin.namespace,
        "host.name": origin.node,
        "container.id": origin.id,
        "container.name": origin.container,
    }
    records = b"".join(
        protobuf.encode_length_delimited(
            2,
            protobuf.encode_fixed64_field(1, time_ns)
            + protobuf.encode_varint_field(2, get_otlp_and_syslog_severity(origin, line.stream)[0])
            + (protobuf.encode_length_delimited(3, origin.level.encode()) if origin.level else b"")
            + protobuf.encode_length_delimited(5, protobuf.encode_any_value(line.text.decode("utf-8", "replace")))
            + protobuf.encode_attributes(6, {"log.iostream": line.stream})
            + protobuf.encode_fixed64_field(11, time_ns),
        )
        for time_ns, _, line in part.enumerate_lines()
    )
    return protobuf.encode_length_delimited(
        1, protobuf.encode_attributes(1, resource)
    ) + protobuf.encode_length_delimited(2, records)


# -- syslog


def encode_syslog(parts: Sequence[LogChunk], source: str) -> Iterator[bytes]:
    """Yield an unframed syslog message for each line, or several for a long line."""
    for part in parts:
        origin = part.origin
        host, app, process = (
            _sanitize_syslog_header_field(text) for text in (origin.node, origin.app or source, origin.container)
        )
        data = (
            f'[hivemind@{_ENTERPRISE} namespace="{_escape_syslog_param(origin.namespace)}"'
            f' id="{_escape_syslog_param(origin.id)}"]'
        )
        for line in part.lines:
            priority = 8 + get_otlp_and_syslog_severity(origin, line.stream)[1]  # facility 1: user-level messages
            head = (
                f"<{priority}>1 {_format_rfc3339(to_nanoseconds(line.timestamp_s))} {host} {app[:48]}"
                f" {process} - {data} "
            )
            for piece in _split_utf8(line.text, SYSLOG_BYTES - len(head)):
                yield head.encode() + piece


def _split_utf8(text: bytes, size: int) -> Iterator[bytes]:
    """Split `text` into chunks of at most `size` bytes, without splitting a UTF-8 character."""
    while len(text) > size:
        end = next((end for end in range(size, size - 4, -1) if text[end] & 0xC0 != 0x80), size)
        yield text[:end]
        text = text[end:]
    yield text


def frame_syslog_messages(messages: Iterator[bytes]) -> bytes:
    """Join syslog messages for TCP or TLS, prefixing each with its length."""
    return b"".join(b"%d %s" % (len(message), message) for message in messages)


def _sanitize_syslog_header_field(text: str) -> str:
    """Sanitise `text` for a syslog header field, which allows only printable ASCII without spaces."""
    return "".join(char if "!" <= char <= "~" else "_" for char in text)[:128] or "-"


def _escape_syslog_param(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("]", "\\]")


def _format_rfc3339(time_ns: int) -> str:
    seconds, microseconds = divmod((time_ns + 500) // 1000, 10**6)
    moment = datetime.fromtimestamp(seconds, UTC).replace(microsecond=microseconds)
    return moment.isoformat(timespec="microseconds").replace("+00:00", "Z")
