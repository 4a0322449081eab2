"""Classify the HTTP responses of log and trace export targets as success, retry or drop. Does no I/O.

Items are dropped only if the error lies in the items themselves. A problem with the credentials, the URL or the
target's state would affect all later items too, so the items are retried until it is fixed.

Sources: "Failures" of OTLP/HTTP and the Collector's `receiver/otlpreceiver`; Loki's `pkg/distributor` and
`pkg/ingester/stream.go`.
"""

import re
from collections.abc import Collection

import httpx2
import msgspec

from hivemind.exports import protobuf
from hivemind.exports.delivery import RejectedItems, RequestTooLarge, TargetAway, TargetRefuses
from runtime.request_errors import parse_retry_after_s

PROTOBUF = "application/x-protobuf"
PERMANENT_STATUSES = frozenset({400, 422})
"""The statuses that reject items permanently, so that a retry is pointless."""
OTLP_PERMANENT_STATUSES = PERMANENT_STATUSES | {500}
"""The statuses with which an OTLP receiver rejects items permanently.

The OpenTelemetry Collector returns 500 for permanent errors and 503 for temporary ones.
"""
_LOKI_BLOCKED = 260
_MAX_PAUSE_S = 60.0
_REASON_LENGTH = 300
_READ_BYTES = 65536
_TOO_LARGE = re.compile("message larger than max|request body too large")
"""Matches the size errors of gRPC and Go's HTTP server, which Loki and the Collector do not report as 413."""
_WANTS_TLS = re.compile("HTTP request (was sent )?to (an )?HTTPS")
"""Matches the 400 error of nginx and Go's HTTP server for plain HTTP sent to an HTTPS port."""
_LOKI_RATE = re.compile(r"\(limit: (\d+) bytes/sec\) while attempting to ingest '\d+' lines totaling '(\d+)' bytes")
_LOKI_GROUP = re.compile(r"(?:(\d+) errors like: )?(?:entry for stream .* has timestamp too|[Mm]ax entry size)")
_LOKI_IGNORED = re.compile(r"total ignored: (\d+) out of")


def raise_unless_success(name: str, answer: httpx2.Response, final: Collection[int] = PERMANENT_STATUSES) -> None:
    """Raise TargetAway (retry later) or TargetRefuses (drop the items) unless the response is a success.

    Args:
        name: the target's name, for error messages.
        final: the statuses with which this target rejects items permanently.
    """
    if answer.is_success:
        return
    status, reason = answer.status_code, summarize_error_response(name, answer)
    if status == 413 or (status in (400, 500) and _TOO_LARGE.search(reason)):
        raise RequestTooLarge(reason)
    if status in final and not _WANTS_TLS.search(reason):
        raise TargetRefuses(reason)
    if status == 401 and "no org id" in reason:
        reason += "; for logs, `hivemind observability logging --tenant-id` names the tenant"
    raise TargetAway(reason, min(_MAX_PAUSE_S, parse_retry_after_s(answer)))


def raise_unless_items_stored(name: str, answer: httpx2.Response, final: Collection[int]) -> None:
    """Raise TargetAway (retry later) or TargetRefuses (drop the items) unless the target stored the items.

    A 2xx response that means nothing was stored also counts as a failure.
    """
    raise_unless_success(name, answer, final)
    if answer.status_code == _LOKI_BLOCKED:
        raise TargetRefuses(summarize_error_response(name, answer))
    if answer.content and _get_media_type(answer) == "text/html":
        raise TargetAway(f"{name} responded with a web page: {_extract_error_message(answer)}")


def summarize_error_response(name: str, answer: httpx2.Response) -> str:
    """Return one printable line with the response's status and error message."""
    return f"{name} responded with {answer.status_code}: {_extract_error_message(answer) or answer.reason_phrase}"


def parse_otlp_rejected_items(answer: httpx2.Response) -> RejectedItems:
    """Return the items that an OTLP receiver rejected in a partially successful request.

    Other targets accept a request as a whole, so the result is empty for them.
    """
    if _get_media_type(answer) != PROTOBUF:
        return RejectedItems()
    try:
        partial = protobuf.decode_fields(protobuf.decode_fields(answer.content)[1])
        count, reason = int(partial[1]), str(partial.get(2, b""), "utf-8", "replace")
    except LookupError, TypeError, ValueError:
        return RejectedItems()
    return (
        RejectedItems(count, f"{answer.url} refuses {count} items: {shorten_to_one_line(reason)}")
        if count
        else RejectedItems()
    )


def exceeds_loki_rate_limit(answer: httpx2.Response) -> bool:
    """Return whether Loki rejected a request that was larger than its per-second ingestion limit.

    A request above Loki's burst size always gets a 429, however long the client waits, and the response does not state
    that size.
    """
    found = _LOKI_RATE.search(answer.text) if answer.status_code == 429 else None
    return found is not None and int(found[2]) > int(found[1]) > 0


def count_loki_rejected_lines(text: str, streams: int) -> int | None:
    """Return how many lines Loki's 400 response `text` rejects, or None if that cannot be determined.

    `streams` is the number of streams in the request. Loki's distributor lists all invalid lines, but an ingester
    reports only one stream, and a label error has no count.
    """
    if ignored := _LOKI_IGNORED.search(text):
        return int(ignored[1]) if streams == 1 else None
    groups = [_LOKI_GROUP.match(group) for group in re.split(r"; (?=\d+ errors like: )", text)]
    return sum(int(group[1] or 1) for group in groups if group) if all(groups) else None


def shorten_to_one_line(text: str) -> str:
    """Return the first line of `text`, without control characters."""
    line = (text.strip().splitlines() or [""])[0][:_REASON_LENGTH]
    return "".join(char if char.isprintable() else " " for char in line).strip()


def _get_media_type(answer: httpx2.Response) -> str:
    return answer.headers.get("content-type", "").partition(";")[0].strip().lower()


def _extract_error_message(answer: httpx2.Response) -> str:
    """Extract the error message from a protobuf (google.rpc.Status), JSON, HTML or plain-text body."""
    body, kind = answer.content[:_READ_BYTES], _get_media_type(answer)
    if kind == PROTOBUF:
        try:
            return shorten_to_one_line(str(protobuf.decode_fields(body).get(2, b""), "utf-8", "replace"))
        except TypeError, ValueError:
            pass  # A proxy may send plain text with the request's content type.
    text = body.decode("utf-8", "replace")
    if kind == "text/html" and (title := re.search("<title>([^<]*)", text, re.IGNORECASE)):
        return shorten_to_one_line(title[1])
    try:
        found = msgspec.json.decode(text)
    except msgspec.DecodeError, RecursionError:
        return shorten_to_one_line(text)
    for key in ("error", "reason", "message"):
        if isinstance(found, dict):
            found = found.get(key) or found
    return shorten_to_one_line(found if isinstance(found, str) else " ".join(text.split()))
