"""The access log of this node's proxy: a current and a rotated file, with one JSON line per request."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import msgspec
import structlog
import trio
from msgspec import Struct

from runtime.peers.rpc import Service
from runtime.proxy import request_holding
from runtime.proxy.access_log_types import HandledRequest, RequestQuery
from runtime.supervision.problems import record_problem

log = structlog.get_logger()

MAX_BYTES = 32 << 20
"""The size at which the log file is rotated. Rotation discards the previously rotated file."""
_PERIOD_S = 15.0
_CHUNK_BYTES = 256 << 10
_NO_SERVER = "<NOSRV>"
_CLIENT_ABORTED = "C"
"""The first letter of HAProxy's `%ts` if the client ended the connection early."""


class _AccessLogLine(Struct):
    at: float
    target: str
    replica: str
    client: str
    method: str
    host: str
    path: str
    status: int
    bytes: int
    total_ms: int
    response_ms: int
    protocol: str
    end: str
    agent: str


READ_REQUESTS = Service("requests.read", RequestQuery, list[HandledRequest], envelope="")


class AccessLog:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._before = path.with_suffix(".before")

    async def run(self) -> None:
        """Rotate the log whenever it has grown too large, until cancelled."""
        while True:
            try:
                await trio.to_thread.run_sync(self.limit)
            except OSError as error:
                log.warning("access_log_not_limited", reason=str(error))
                record_problem("access_log_not_limited", str(error), again_s=_PERIOD_S)
            await trio.sleep(_PERIOD_S)

    def limit(self) -> None:
        """Rotate the log if it has reached MAX_BYTES, by copying and truncating it.

        HAProxy keeps writing at the new end of the truncated file. Raises OSError.
        """
        if not self._path.exists() or self._path.stat().st_size < MAX_BYTES:
            return
        with self._path.open("r+b") as now, self._before.open("wb") as before:
            # Also copy the lines that are written during the copy.
            while now.tell() < os.fstat(now.fileno()).st_size:
                shutil.copyfileobj(now, before)
            now.truncate(0)

    def read(self, query: RequestQuery) -> list[HandledRequest]:
        """Return an app's most recent requests that match `query`, oldest first.

        This reads up to 64 MB, so call it in a thread.
        """
        wanted = f'"target":"{query.namespace}:{query.app}:'.encode()
        status = f'"status":{query.status}'.encode()
        found: list[HandledRequest] = []
        for line in self._read_lines_newest_first():
            if wanted not in line or status not in line:
                continue
            try:
                request = _to_handled_request(msgspec.json.decode(line, type=_AccessLogLine))
            except msgspec.DecodeError, UnicodeDecodeError:
                continue  # The line is truncated.
            if request.ended_at_s <= query.since_s:
                break
            found.append(request)
            if len(found) >= query.limit:
                break
        found.reverse()
        return found

    def _read_lines_newest_first(self) -> Iterator[bytes]:
        for path in (self._path, self._before):
            try:
                with path.open("rb") as file:
                    yield from _read_lines_reversed(file.fileno())
            except FileNotFoundError:
                continue


def _read_lines_reversed(file: int) -> Iterator[bytes]:
    """Yield the lines of a file in reverse order."""
    end, rest = os.fstat(file).st_size, b""
    while end > 0:
        start = max(0, end - _CHUNK_BYTES)
        first, *lines = (os.pread(file, end - start, start) + rest).split(b"\n")
        yield from reversed(lines)
        end, rest = start, first
    yield rest


def _to_handled_request(line: _AccessLogLine) -> HandledRequest:
    return HandledRequest(
        ended_at_s=round(line.at + line.total_ms / 1000, 3),
        client=line.client,
        method=line.method,
        domain=line.host,
        path=line.path,
        status=line.status,
        replica="" if line.replica in (_NO_SERVER, request_holding.SERVER) else line.replica,
        response_s=None if line.response_ms < 0 else line.response_ms / 1000,
        duration_s=line.total_ms / 1000,
        sent_bytes=line.bytes,
        protocol=line.protocol,
        agent=line.agent,
        complete=not line.end.startswith(_CLIENT_ABORTED),
    )
