"""Format HTTP/1.1 requests and parse responses (RFC 9112), independently of sockets.

This replaces h11, whose import takes a fifth of a short command's run time. h11 is imported only on failure, to raise
the same errors as httpx does.
"""

import re
import sys
from collections.abc import Callable, Iterator, Mapping

lazy import h11

_MAX_HEAD_BYTES = 100 * 1024
_TOKEN_BYTES = frozenset(b"!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ")
_FORBIDDEN_VALUE_BYTES = frozenset(b"\0\n\r\v\f")
_HEX_DIGITS = frozenset(b"0123456789abcdefABCDEF")
_MAX_LENGTH_DIGITS = 20
_STATUS_LINE = re.compile(rb"HTTP/(\d\.\d) ([1-9]\d\d)(?: .*)?")
_BLANKS = b" \t"
_INCOMPLETE = "peer closed connection without sending complete message body"


def list_connection_errors() -> tuple[type[Exception], ...]:
    """Return the exception types that mean a broken connection.

    Call this in the ``except`` clause itself, because h11 is not imported until its first error is raised.
    """
    return (OSError, h11.ProtocolError) if "h11" in sys.modules else (OSError,)


def _make_error(reason: str, *, is_ours: bool = False) -> Exception:
    return h11.LocalProtocolError(reason) if is_ours else h11.RemoteProtocolError(reason)


def _is_token(text: bytes) -> bool:
    return bool(text) and _TOKEN_BYTES.issuperset(text)


def format_head(method: str, target: str, headers: Mapping[str, str]) -> bytes:
    """Return the request line and headers of an HTTP request.

    Raises:
        h11.LocalProtocolError: the method, target or a header has a character, such as a line break, that would alter
        the request's structure.
        UnicodeEncodeError: one of them is not ASCII.
    """
    if not _is_token(method.encode("ascii")):
        raise _make_error("Illegal method characters", is_ours=True)
    if not target or " " in target or not target.isprintable():
        raise _make_error("Illegal target characters", is_ours=True)
    lines = [f"{method} {target} HTTP/1.1".encode("ascii")]
    for key, text in headers.items():
        name, value = key.encode("ascii"), text.encode("ascii")
        if not _is_token(name):
            raise _make_error(f"Illegal header name {name!r}", is_ours=True)
        if value != value.strip(_BLANKS) or not _FORBIDDEN_VALUE_BYTES.isdisjoint(value):
            raise _make_error(f"Illegal header value {value!r}", is_ours=True)
        lines.append(name + b": " + value)
    return b"\r\n".join([*lines, b"", b""])


class AnswerReader:
    """Parses the HTTP responses of one connection. For each, call `read_head` and then `read_body`.

    All methods raise h11.RemoteProtocolError if a response is malformed or truncated. Errors from `receive` propagate.

    Args:
        receive: returns the next bytes from the connection, or b"" at EOF.

    Attributes:
        is_reusable: whether the last response was read completely and the server accepts another request.
    """

    def __init__(self, receive: Callable[[], bytes]) -> None:
        self.is_reusable = True
        self._receive = receive
        self._data = b""
        self._position = 0
        self._body: Iterator[bytes] = iter(())
        self._stays_open = False

    def read_head(self, method: str) -> tuple[int, dict[str, str]]:
        """Read a response's status and headers, keyed by lower-case name. `method` is the request's method."""
        self.is_reusable, status = False, 100
        while status < 200:
            version, status = self._read_status()
            fields = self._read_fields("Server disconnected without sending a response.")
        length = _find_length(fields)
        codings = [value.lower() for name, value in fields if name == "transfer-encoding"]
        if codings not in ([], ["chunked"]):
            raise _make_error("Only Transfer-Encoding: chunked is supported")
        options = [each.strip() for name, value in fields if name == "connection" for each in value.lower().split(",")]
        self._stays_open = version >= b"1.1" and "close" not in options
        if method == "HEAD" or status in (204, 304):
            self._body = iter(())
        elif codings:
            self._body = self._read_chunks()
        elif length is not None:
            self._body = self._read_exactly(length)
        else:
            self._body, self._stays_open = self._read_rest(), False
        return status, dict(fields)

    def read_body(self) -> Iterator[bytes]:
        """Yield the body's chunks as they arrive."""
        yield from self._body
        self.is_reusable = self._stays_open

    def _read_status(self) -> tuple[bytes, int]:
        # A TLS server replies with a binary alert, so do not wait for a line ending that never comes.
        if self._has_data() and self._data[self._position] <= ord(" "):
            raise _make_error("illegal request line")
        line = self._read_line("Server disconnected without sending a response.")
        match = _STATUS_LINE.fullmatch(line)
        if match is None or not _FORBIDDEN_VALUE_BYTES.isdisjoint(line):
            raise _make_error(f"illegal status line: {line!r}")
        return match[1], int(match[2])

    def _read_fields(self, if_ended: str) -> list[tuple[str, str]]:
        lines: list[bytes] = []
        room = _MAX_HEAD_BYTES
        while line := self._read_line(if_ended):
            if (room := room - len(line)) < 0:
                raise _make_error("Receive buffer too long")
            if lines and line[0] in _BLANKS:  # obsolete line folding
                lines[-1] += b" " + line.lstrip(_BLANKS)
            else:
                lines.append(line)
        fields = []
        for line in lines:
            name, colon, value = line.partition(b":")
            if not (colon and _is_token(name) and _FORBIDDEN_VALUE_BYTES.isdisjoint(value)):
                raise _make_error(f"illegal header line: {line!r}")
            fields.append((name.lower().decode(), value.strip(_BLANKS).decode("latin-1")))
        return fields

    def _read_chunks(self) -> Iterator[bytes]:
        if_ended = f"{_INCOMPLETE} (incomplete chunked read)"
        while True:
            line = self._read_line(if_ended)
            digits = line.partition(b";")[0].rstrip(_BLANKS)
            if not (0 < len(digits) <= _MAX_LENGTH_DIGITS and _HEX_DIGITS.issuperset(digits)):
                raise _make_error(f"illegal chunk header: {line!r}")
            if not (size := int(digits, 16)):
                break
            yield from self._read_exactly(size, if_ended)
            if (end := b"".join(self._read_exactly(2, if_ended))) != b"\r\n":
                raise _make_error(f"malformed chunk footer: {end!r}")
        self._read_fields(if_ended)

    def _read_exactly(self, length: int, if_ended: str = "") -> Iterator[bytes]:
        left = length
        while left:
            if not self._has_data():
                raise _make_error(if_ended or f"{_INCOMPLETE} (received {length - left} bytes, expected {length})")
            piece = self._consume(left)
            left -= len(piece)
            yield piece

    def _read_rest(self) -> Iterator[bytes]:
        while self._has_data():
            yield self._consume(len(self._data))

    def _read_line(self, if_ended: str) -> bytes:
        """Return the next line without its line ending."""
        line = bytearray()
        while not line.endswith(b"\n"):
            if len(line) > _MAX_HEAD_BYTES:
                raise _make_error("Receive buffer too long")
            if not self._has_data():
                raise _make_error(if_ended)
            end = self._data.find(b"\n", self._position)
            line += self._consume(len(self._data) if end < 0 else end + 1 - self._position)
        return bytes(line[:-1]).removesuffix(b"\r")

    def _has_data(self) -> bool:
        """Block until unread data is available. Return False at EOF."""
        if self._position == len(self._data):
            self._data, self._position = self._receive(), 0
        return bool(self._data)

    def _consume(self, most: int) -> bytes:
        piece = self._data[self._position : self._position + most]
        self._position += len(piece)
        return piece


def _find_length(fields: list[tuple[str, str]]) -> int | None:
    """Return the Content-Length, or None if there is none. Repeated headers must agree."""
    lengths = {each.strip(" \t") for name, value in fields if name == "content-length" for each in value.split(",")}
    if len(lengths) > 1:
        raise _make_error("conflicting Content-Length headers")
    for length in lengths:
        if not (length.isascii() and length.isdecimal() and len(length) <= _MAX_LENGTH_DIGITS):
            raise _make_error("bad Content-Length")
        return int(length)
    return None
