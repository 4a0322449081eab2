"""Streams log lines from any node as plain text, Server-Sent Events or multiplexed frames."""

import itertools
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from operator import attrgetter
from types import TracebackType

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.containers.log_cursor import ContainerLogPosition, InsertedLogNotice, LogCursor
from api.deps import ClusterView
from api.http.leader_contact import compute_leader_check_delay_s, is_cut_off_from_leader
from api.http.responses import encode
from api.http.shutdown_signal import ShutdownSignal
from consensus import clock
from consensus.encoding.timestamp import format_utc
from runtime.container_access import LogLine

MULTIPLEXED = "application/vnd.docker.multiplexed-stream"
"""stdout and stderr in one stream of frames: Docker Engine API, "Attach to a container", stream format."""
_STREAM_NUMBERS = {"stdout": b"\1\0\0\0", "stderr": b"\2\0\0\0", "cursor": b"\4\0\0\0"}
_NO_LEADER = b"[hivemind: this node has no leader, so this log may be incomplete]"


class _CursorFrame(Struct, frozen=True, omit_defaults=True):
    """The payload of a cursor frame, which acknowledges the preceding frames. `end` marks the log as complete."""

    cursor: dict[str, ContainerLogPosition]
    end: bool = False


class _LogEvent(Struct, frozen=True, omit_defaults=True):
    stream: str
    timestamp: str
    message: str
    container: str = ""
    notice: bool = False


def format_text(lines: Iterable[LogLine]) -> str:
    """Format lines as text, each prefixed with its source if it has one. Invalid UTF-8 becomes U+FFFD."""
    rows = [b"%b | %b\n" % (line.source.encode(), line.text) if line.source else line.text + b"\n" for line in lines]
    return b"".join(rows).decode(errors="replace")


def prefix_timestamps(lines: Iterable[LogLine]) -> list[LogLine]:
    """Return the lines with each text prefixed by its timestamp."""
    return [replace(line, text=b"%b %b" % (format_utc(line.timestamp_s).encode(), line.text)) for line in lines]


def make_timestamped_format(form: LogFormat) -> LogFormat:
    """Return a variant of `form` that shows timestamps. Server-Sent Events already include them."""
    if form is EVENTS:
        return form
    return replace(form, render=lambda lines: form.render(prefix_timestamps(lines)))


def _encode_plain(lines: Iterable[LogLine]) -> bytes:
    return format_text(lines).encode()


def encode_sse(lines: Iterable[LogLine]) -> bytes:
    return b"".join(b"event: log\ndata: %b\n\n" % encode(_make_event(line)) for line in lines)


def _make_event(line: LogLine) -> _LogEvent:
    text, is_notice = line.text.decode(errors="replace"), isinstance(line, InsertedLogNotice)
    return _LogEvent(line.stream, format_utc(line.timestamp_s), text, line.source, is_notice)


def encode_multiplexed_frames(lines: Iterable[LogLine]) -> bytes:
    """Encode lines as multiplexed frames, one frame per run of lines from the same stream."""
    return b"".join(
        itertools.starmap(
            _encode_frame, ((stream, _encode_plain(run)) for stream, run in itertools.groupby(lines, _STREAM))
        )
    )


_STREAM = attrgetter("stream")


def _encode_frame(stream: str, payload: bytes) -> bytes:
    return _STREAM_NUMBERS[stream] + len(payload).to_bytes(4, "big") + payload


class LogFormat(Struct, frozen=True):
    """An output format for logs. `heartbeat` is sent while idle, and readers ignore it; plain text has none."""

    content_type: str
    render: Callable[[Iterable[LogLine]], bytes]
    heartbeat: bytes = b""


TEXT = LogFormat("text/plain; charset=utf-8", _encode_plain)
EVENTS = LogFormat("text/event-stream; charset=utf-8", encode_sse, b": heartbeat\n\n")
FRAMES = LogFormat(MULTIPLEXED, encode_multiplexed_frames, _encode_frame("stdout", b""))


class LogStreamBody:
    """A response body that streams a log.

    It ends when `lines` ends, the server shuts down, or the client's credentials become invalid. `still_allowed` is
    called every `check_s` seconds. While there are no lines, a heartbeat is sent at the same interval.

    When the node loses its leader, the stream of a client with a `cursor` ends, so that the client can resume on
    another node. Other clients get a notice and keep their stream, because logs are needed most during an outage.
    """

    def __init__(
        self,
        lines: AbstractAsyncContextManager[AsyncIterator[list[LogLine]]],
        form: LogFormat,
        closing: ShutdownSignal,
        cluster: ClusterView,
        *,
        check_s: float,
        still_allowed: Callable[[], bool],
        cursor: LogCursor | None = None,
    ) -> None:
        self._lines = lines
        self._form = form
        self._closing = closing
        self._cluster = cluster
        self._cursor = cursor
        self._was_cut_off = cursor is not None and is_cut_off_from_leader(cluster)
        self._has_begun = self._has_ended = False
        self._check_s = check_s
        self._still_allowed = still_allowed
        self._checked_s = trio.current_time()
        self._iterator: AsyncIterator[list[LogLine]] | None = None

    async def __aenter__(self) -> LogStreamBody:
        self._iterator = await self._lines.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._lines.__aexit__(kind, error, trace)

    def __aiter__(self) -> LogStreamBody:
        return self

    async def __anext__(self) -> bytes:
        if self._iterator is None:
            raise RuntimeError("enter the body before reading it")
        if self._cursor is not None and not self._has_begun:
            self._has_begun = True
            return self._encode_cursor_frame()
        heartbeat_at_s = trio.current_time() + self._check_s
        while not self._has_ended:
            was_cut_off, self._was_cut_off = self._was_cut_off, is_cut_off_from_leader(self._cluster)
            if self._was_cut_off and not was_cut_off:
                if self._cursor is not None:
                    break
                return self._encode_no_leader_notice()
            lines: list[LogLine] = []
            wait_s = min(heartbeat_at_s - trio.current_time(), compute_leader_check_delay_s(self._cluster))
            try:
                with self._closing.wait_scope(wait_s):
                    lines = await anext(self._iterator)
            except StopAsyncIteration:
                if self._cursor is None or self._closing.closed:
                    raise
                self._has_ended = True
                return self._encode_cursor_frame()
            if self._closing.closed and not lines:
                break
            if trio.current_time() - self._checked_s >= self._check_s:
                self._checked_s = trio.current_time()
                if not self._still_allowed():
                    break
            if self._cursor is not None:
                lines = self._cursor.take_new_lines(lines)
            if lines:
                return self._form.render(lines) + self._encode_cursor_frame()
            if trio.current_time() >= heartbeat_at_s:
                if self._form.heartbeat:
                    return self._form.heartbeat
                heartbeat_at_s = trio.current_time() + self._check_s
        raise StopAsyncIteration

    def _encode_no_leader_notice(self) -> bytes:
        if self._form is EVENTS:
            return b": %b\n\n" % _NO_LEADER
        return self._form.render([InsertedLogNotice("stderr", clock.now_s(), _NO_LEADER)])

    def _encode_cursor_frame(self) -> bytes:
        if self._cursor is None:
            return b""
        return _encode_frame("cursor", encode(_CursorFrame(self._cursor.take_changed_positions(), self._has_ended)))
