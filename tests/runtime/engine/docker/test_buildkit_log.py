"""Tests the conversion of BuildKit messages into a build log."""

import base64
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from runtime.engine.docker.buildkit_log import BuildLog
from runtime.engine.docker.protobuf import MessageInvalid, decode_fields


def _varint(number: int) -> bytes:
    out = bytearray()
    while number >= 0x80:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*out, number])


def _encoded(*fields: tuple[int, int | bytes]) -> bytes:
    out = b""
    for number, value in fields:
        if isinstance(value, int):
            out += _varint(number << 3) + _varint(value)
        else:
            out += _varint(number << 3 | 2) + _varint(len(value)) + value
    return out


def _make_trace(*fields: tuple[int, int | bytes]) -> dict[str, Any]:
    return {"id": "moby.buildkit.trace", "aux": base64.b64encode(_encoded(*fields)).decode()}


def _make_vertex(digest: bytes, name: bytes, *more: tuple[int, int | bytes]) -> tuple[int, bytes]:
    return 1, _encoded((1, digest), (3, name), *more)


def _make_output(digest: bytes, text: bytes) -> tuple[int, bytes]:
    return 3, _encoded((1, digest), (3, 1), (4, text))


def test_steps_and_their_output_become_log_lines() -> None:
    log = BuildLog()
    started = _make_vertex(b"a", b"[1/2] FROM busybox", (4, 1)), _make_vertex(b"b", b"[2/2] RUN make", (5, b""))
    assert log.format_document(_make_trace(*started)) == ["#1 [1/2] FROM busybox CACHED", "#2 [2/2] RUN make"]
    assert log.format_document(_make_trace(_make_output(b"b", b"10 %\r20 %\r100 %\nsecond li"))) == ["#2 100 %"]
    assert log.format_document(_make_trace(_make_output(b"b", b"ne\n"), _make_output(b"b", b"no end"))) == [
        "#2 second line"
    ]
    failed = _make_vertex(b"b", b"[2/2] RUN make", (5, b""), (6, b""), (7, b"exit code: 2"))
    assert log.format_document(_make_trace(failed)) == ["#2 no end"]
    reason = "executor failed running [/bin/sh -c make]: exit code: 2"
    assert log.describe_failure(reason) == "step [2/2] RUN make failed: exit code 2\n100 %\nsecond line\nno end"


def test_the_older_builder_sends_plain_lines() -> None:
    log = BuildLog()
    assert log.format_document({"stream": "Step 1/2 : FROM a\n"}) == ["Step 1/2 : FROM a"]
    assert log.format_document({"stream": "\n"}) == []
    assert log.describe_failure("no such image") == "no such image"


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(1, 2**28), st.one_of(st.integers(0, 2**64 - 1), st.binary(max_size=200)))))
def test_fields_are_read_as_they_were_written(fields: list[tuple[int, int | bytes]]) -> None:
    assert list(decode_fields(_encoded(*fields))) == fields


@given(st.binary(max_size=40))
def test_arbitrary_data_is_rejected_or_parsed(data: bytes) -> None:
    try:
        list(decode_fields(data))
    except MessageInvalid:
        return


def test_a_document_that_is_not_base64_is_refused() -> None:
    with pytest.raises(MessageInvalid):
        BuildLog().format_document({"id": "moby.buildkit.trace", "aux": "ä"})
