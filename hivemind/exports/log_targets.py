"""The log export targets (Elasticsearch, Loki, OTLP and syslog), chosen by the endpoint's URL."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Protocol
from urllib.parse import urlsplit

import msgspec
import trio

from consensus.model.observability_settings import LoggingSettings
from hivemind.exports import log_formats, response_classification
from hivemind.exports.delivery import RejectedItems, RequestTooLarge, TargetAway, TargetRefuses
from hivemind.exports.http_target import HttpTarget
from hivemind.exports.log_lines import LogChunk
from hivemind.exports.syslog import SyslogTarget

LOKI_PATH = "/loki/api/v1/push"
OTLP_PATH = "/v1/logs"


class LogTarget(Protocol):
    async def send(self, parts: Sequence[LogChunk]) -> RejectedItems:
        """Send log lines once, and return how many the target rejected. Raises TargetAway or TargetRefuses."""
        ...


@asynccontextmanager
async def open_log_target(settings: LoggingSettings, login: Callable[[], bytes | None]) -> AsyncIterator[LogTarget]:
    """Open the log target that matches the configured endpoint.

    `login` returns the content of the credentials secret, or None.
    """
    endpoint, index = settings.endpoint, settings.index
    try:
        url = urlsplit(endpoint)
        port = url.port
    except ValueError as error:
        yield InvalidEndpointTarget(f"{endpoint} is not a valid URL: {error}")
        return
    if url.scheme.startswith("syslog"):
        target = SyslogTarget(url.scheme, url.hostname or "", port, index)
        try:
            yield target
        finally:
            await target.aclose()
        return
    async with HttpTarget(endpoint, login, settings.tenant_id) as http:
        if url.path.rstrip("/").endswith(LOKI_PATH):
            yield LokiTarget(http, index)
        elif url.path.rstrip("/").endswith(OTLP_PATH):
            yield OtlpTarget(http, index)
        else:
            yield ElasticsearchTarget(http, index)


class InvalidEndpointTarget:
    """A placeholder target for an invalid endpoint that an older version stored.

    Lines wait until it is corrected.
    """

    def __init__(self, reason: str) -> None:
        self._reason = reason

    async def send(self, parts: Sequence[LogChunk]) -> RejectedItems:
        await trio.lowlevel.checkpoint()
        raise TargetAway(self._reason)


class ElasticsearchTarget:
    def __init__(self, http: HttpTarget, index: str) -> None:
        self._http = http
        self._url = f"{http.endpoint.rstrip('/')}/_bulk"
        self._index = index

    async def send(self, parts: Sequence[LogChunk]) -> RejectedItems:
        body = await trio.to_thread.run_sync(log_formats.encode_elasticsearch_bulk, parts, self._index)
        answer = await self._http.post(self._url, body, "application/x-ndjson")
        # Per-line errors arrive inside a successful response, so an error status is always about the URL or the server.
        response_classification.raise_unless_items_stored(self._http.endpoint, answer, final=())
        try:
            result = await trio.to_thread.run_sync(log_formats.parse_bulk_response, answer.content)
        except msgspec.DecodeError as error:
            raise TargetAway(f"{self._http.endpoint} is not an Elasticsearch server: {error}") from error
        reason = f"{self._http.endpoint}: {response_classification.shorten_to_one_line(result.reason)}"
        if result.repeat:
            raise TargetAway(reason)
        return RejectedItems(result.refused, reason) if result.refused else RejectedItems()


class LokiTarget:
    """A log target for Loki's push API. `source` is added as a label to all lines."""

    def __init__(self, http: HttpTarget, source: str) -> None:
        self._http = http
        self._source = source

    async def send(self, parts: Sequence[LogChunk]) -> RejectedItems:
        streams = await trio.to_thread.run_sync(log_formats.group_into_loki_streams, parts, self._source)
        return await self._push(streams, divisible=sum(len(part.lines) for part in parts) > 1)

    async def _push(self, streams: Sequence[log_formats.LokiStream], *, divisible: bool = False) -> RejectedItems:
        """Push `streams` to Loki. After a 400 response, Loki has still stored the valid lines.

        If the request exceeds Loki's rate limit and is `divisible`, raise RequestTooLarge. Otherwise it is retried,
        whatever its size.
        """
        endpoint = self._http.endpoint
        body = await trio.to_thread.run_sync(log_formats.encode_loki_push, streams)
        answer = await self._http.post(endpoint, body, "application/json")
        if divisible and response_classification.exceeds_loki_rate_limit(answer):
            raise RequestTooLarge(response_classification.summarize_error_response(endpoint, answer))
        try:
            response_classification.raise_unless_items_stored(
                endpoint, answer, response_classification.PERMANENT_STATUSES
            )
        except TargetRefuses as error:
            if answer.status_code != 400 or isinstance(error, RequestTooLarge):
                raise
            count = response_classification.count_loki_rejected_lines(answer.text, len(streams))
            if count is not None or len(streams) == 1:
                return RejectedItems(len(streams[0].values) if count is None else count, str(error))
            return RejectedItems(await self._count_rejected_lines(streams), str(error))
        return RejectedItems()

    async def _count_rejected_lines(self, streams: Sequence[log_formats.LokiStream]) -> int:
        """Count the rejected lines by resending each stream separately. Loki ignores lines that it already has."""
        count = 0
        for number, stream in enumerate(streams):
            try:
                count += (await self._push([stream])).count
            except TargetAway, TargetRefuses:
                # Do not retry the batch, which could hit a rate limit here every time. Count unconfirmed lines as lost.
                return count + sum(len(each.values) for each in streams[number:])
        return count


class OtlpTarget:
    """A log target for an OTLP/HTTP receiver. `source` is the service name for the daemon's own lines."""

    def __init__(self, http: HttpTarget, source: str) -> None:
        self._http = http
        self._source = source

    async def send(self, parts: Sequence[LogChunk]) -> RejectedItems:
        body = await trio.to_thread.run_sync(log_formats.encode_otlp, parts, self._source)
        answer = await self._http.post(self._http.endpoint, body, response_classification.PROTOBUF)
        response_classification.raise_unless_items_stored(
            self._http.endpoint, answer, response_classification.OTLP_PERMANENT_STATUSES
        )
        return response_classification.parse_otlp_rejected_items(answer)
