"""Tests that followed logs are buffered for a reader that is slower than the writer."""

from collections.abc import AsyncIterator, Sequence

import pytest
import trio

from runtime.container_access import LogLine, LogLines
from runtime.engine.errors import EngineUnavailable
from runtime.logs.read_ahead import BATCH_BYTES, LogBuffer, read_ahead

_BEGAN_S = 1000.0
_TEXT = b"x" * 1000


class FakeLogStream(AsyncIterator[LogLines]):
    """Batches of lines, and then the end, a failure, or silence."""

    def __init__(self, batches: Sequence[LogLines], failure: Exception | None = None, *, silent: bool = False) -> None:
        self.left = list(batches)
        self._failure = failure
        self._silent = silent

    async def __anext__(self) -> LogLines:
        await trio.lowlevel.checkpoint()
        if self.left:
            return self.left.pop(0)
        if self._silent:
            await trio.sleep_forever()
        if self._failure is not None:
            raise self._failure
        raise StopAsyncIteration


def make_line_batches(count: int, timestamp_s: float = _BEGAN_S) -> list[LogLines]:
    """Batches of ten lines."""
    return [[LogLine("stdout", timestamp_s, _TEXT)] * 10 for _ in range(count)]


async def test_a_line_after_an_idle_period_is_delivered_immediately(autojump_clock: trio.testing.MockClock) -> None:
    async with read_ahead(FakeLogStream(make_line_batches(1), silent=True), lambda: _BEGAN_S) as lines:
        assert len(await anext(lines)) == 10
        assert trio.current_time() == 0


async def test_lines_that_a_slow_reader_misses_are_counted(autojump_clock: trio.testing.MockClock) -> None:
    async with read_ahead(
        FakeLogStream(make_line_batches(100)), lambda: _BEGAN_S, LogBuffer(max_bytes=100_000)
    ) as lines:
        await trio.sleep(10)
        first, *rest = [line async for found in lines for line in found]
    assert first.stream == "stderr"
    assert first.text.startswith(b"[hivemind: %d lines are missing here" % (1000 - len(rest)))
    assert 50 < len(rest) < 100


async def test_no_line_written_before_the_request_is_missing(autojump_clock: trio.testing.MockClock) -> None:
    """The engine keeps these lines until they are read."""
    written = FakeLogStream(make_line_batches(100, _BEGAN_S - 1))
    async with read_ahead(written, lambda: _BEGAN_S, LogBuffer(max_bytes=100_000)) as lines:
        await trio.sleep(10)
        assert written.left
        assert [line.text async for found in lines for line in found] == [_TEXT] * 1000


async def test_a_failure_comes_after_the_lines_before_it() -> None:
    with pytest.raises(EngineUnavailable, match="gone"):
        async with read_ahead(
            FakeLogStream(make_line_batches(2), EngineUnavailable("gone")), lambda: _BEGAN_S
        ) as lines:
            assert sum([len(found) async for found in lines if len(found) < 20]) <= 20


def test_many_lines_are_returned_in_several_batches() -> None:
    buffer = LogBuffer()
    for lines in make_line_batches(100):
        buffer.put(lines)
    taken = []
    while buffer:
        taken.append(sum(len(line.text) for line in buffer.take_batch()))
    assert sum(taken) == 1_000_000
    assert max(taken) < BATCH_BYTES + 10_000
