"""Tests that the client's HTTP encoding and parsing match h11, which httpx uses."""

import subprocess
import sys
from itertools import repeat

import h11
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hivemind.client.http_messages import AnswerReader, format_head

FIELDS = st.sampled_from(
    [
        *(b"Content-Type: text/plain", b"ETag:\t 'a b' ", b"X-Empty:", b"X-Name: caf\xe9", b"X-Long: a\r\n  b"),
        *(b"Connection: close", b"connection: Keep-Alive, Close", b"Connection: keep-alive"),
    ]
)
HEAD = b"HTTP/1.1 200 OK\r\n"
CHUNKED = HEAD + b"Transfer-Encoding: chunked\r\n\r\n"


@st.composite
def responses(draw) -> bytes:
    parts = draw(st.lists(st.binary(min_size=1, max_size=20), max_size=3))
    lines = [draw(st.sampled_from([b"HTTP/1.1 200 OK", b"HTTP/1.0 404 Not Found", b"HTTP/1.1 204", b"HTTP/1.1 304 "]))]
    lines += draw(st.lists(FIELDS, max_size=3))
    body = b"".join(parts)
    match draw(st.sampled_from(["length", "chunked", "close"])):
        case "length":
            lines += [b"Content-Length: %d" % len(body)] * draw(st.integers(1, 2))
        case "chunked":
            lines.append(b"Transfer-Encoding: chunked")
            size = draw(st.sampled_from([b"%x", b"%X;a=b", b"0%x "]))
            body = b"".join(size % len(part) + b"\r\n" + part + b"\r\n" for part in parts)
            body += draw(st.sampled_from([b"0\r\n\r\n", b"0\r\nX-Trailer: 1\r\n\r\n"]))
    early = draw(st.sampled_from([b"", b"HTTP/1.1 100 Continue\r\n\r\n"]))
    return early + draw(st.sampled_from([b"\r\n", b"\n"])).join([*lines, b"", body])


def make_reader(data: bytes, size: int = 1000) -> AnswerReader:
    pieces = iter([data[at : at + size] for at in range(0, len(data), size)])
    return AnswerReader(lambda: next(pieces, b""))


def read(data: bytes, method: str = "GET", size: int = 1000):
    reader = make_reader(data, size)
    return *reader.read_head(method), b"".join(reader.read_body()), reader.is_reusable


def read_with_h11(data: bytes, method: str = "GET"):
    http = h11.Connection(h11.CLIENT)
    http.send(h11.Request(method=method, target="/", headers=[("Host", "a")]))
    http.send(h11.EndOfMessage())
    http.receive_data(data)
    body, has_ended = b"", False
    while not isinstance(event := http.next_event(), h11.EndOfMessage):
        if event is h11.NEED_DATA:
            has_ended = True
            http.receive_data(b"")
        elif isinstance(event, h11.Response):
            head = event.status_code, {name.decode(): value.decode("latin-1") for name, value in event.headers}
        elif isinstance(event, h11.Data):
            body += event.data
    return *head, body, http.their_state is h11.DONE and not has_ended


def attempt(function, *args):
    try:
        return function(*args)
    except (h11.ProtocolError, UnicodeEncodeError) as error:
        return type(error)


@pytest.mark.slow
@settings(max_examples=300, derandomize=True, deadline=None)
@given(responses(), st.sampled_from(["GET", "HEAD"]), st.integers(1, 60), st.integers(0, 40))
def test_complete_and_truncated_responses_are_parsed_like_h11(data: bytes, method: str, size: int, cut: int) -> None:
    assert read(data, method, size) == read_with_h11(data, method)
    data = data[: max(0, len(data) - cut)]
    assert attempt(read, data, method, size) == attempt(read_with_h11, data, method)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "Server disconnected without sending a response"),
        (b"\x15\x03\x01\x00\x02\x02\x46", "illegal request line"),
        (b"SSH-2.0-OpenSSH\r\n\r\n", "illegal status line"),
        (b"HTTP/1.1 20 OK\r\n\r\n", "illegal status line"),
        (HEAD + b"no colon\r\n\r\n", "illegal header line"),
        (HEAD + b"A b: c\r\n\r\n", "illegal header line"),
        (HEAD + b" A: b\r\n\r\n", "illegal header line"),
        (HEAD + b"A: b\0\r\n\r\n", "illegal header line"),
        (HEAD + b"Content-Length: -1\r\n\r\n", "bad Content-Length"),
        (HEAD + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nab", "conflicting"),
        (HEAD + b"Content-Length: 3\r\n\r\nab", "received 2 bytes, expected 3"),
        (HEAD + b"Transfer-Encoding: gzip\r\n\r\n", "Only Transfer-Encoding: chunked"),
        (CHUNKED + b"0x1\r\na\r\n0\r\n\r\n", "illegal chunk header"),
        (CHUNKED + b"1\r\nabc0\r\n\r\n", "malformed chunk footer"),
        (CHUNKED + b"1\r\na\r\n", "incomplete chunked read"),
    ],
)
def test_malformed_responses_are_rejected_like_h11(data: bytes, reason: str) -> None:
    with pytest.raises(h11.RemoteProtocolError, match=reason):
        read(data)
    assert attempt(read_with_h11, data) is h11.RemoteProtocolError


@pytest.mark.parametrize("piece", [b"a" * 1000, b"A: " + b"b" * 1000 + b"\r\n"], ids=["line", "headers"])
def test_an_endless_response_header_is_rejected(piece: bytes) -> None:
    first, others = iter([HEAD]), repeat(piece)
    with pytest.raises(h11.RemoteProtocolError, match="too long"):
        AnswerReader(lambda: next(first, None) or next(others)).read_head("GET")


def test_a_connection_is_reusable_only_after_a_complete_body() -> None:
    reader = make_reader(CHUNKED + b"1\r\na\r\n0\r\n\r\n" + HEAD + b"Content-Length: 1\r\n\r\nb")
    for body in (b"a", b"b"):
        reader.read_head("GET")
        pieces = reader.read_body()
        assert (next(pieces), reader.is_reusable) == (body, False)
        assert (list(pieces), reader.is_reusable) == ([], True)


TEXT = st.one_of(st.just("aB"), st.text("aaaB/: \t\r\n\0\v\x7fé", max_size=4))


@pytest.mark.slow
@settings(max_examples=300, derandomize=True, deadline=None)
@given(st.integers(0, 3), TEXT)
def test_requests_are_formatted_and_refused_as_by_h11(place: int, text: str) -> None:
    parts = ["GET", "/a?b=c", "Authorization", "Bearer a"]
    parts[place] = text
    method, target, headers = parts[0], parts[1], {"Host": "a", parts[2]: parts[3]}

    def format_with_h11() -> bytes:
        return h11.Connection(h11.CLIENT).send(h11.Request(method=method, target=target, headers=[*headers.items()]))

    ours, theirs = attempt(format_head, method, target, headers), attempt(format_with_h11)
    assert ours == theirs or not (isinstance(ours, bytes) or isinstance(theirs, bytes))


def test_h11_is_imported_only_for_its_own_errors() -> None:
    program = """
import sys
from hivemind.client.http_messages import AnswerReader, list_connection_errors
assert list_connection_errors() == (OSError,) and "h11" not in sys.modules
try:
    AnswerReader(bytes).read_head("GET")
except list_connection_errors() as error:
    print(error)
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert (ended.stdout, ended.stderr) == ("Server disconnected without sending a response.\n", "")
