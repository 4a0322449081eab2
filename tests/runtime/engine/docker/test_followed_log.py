"""Tests recovery of log lines that an engine skips when a follower reads slowly."""

import itertools
import math
from collections.abc import AsyncIterator, Sequence

import pytest
import trio
from msgspec.structs import replace

from runtime.container_access import LogLine, LogLines
from runtime.engine.base import LogRotation
from runtime.engine.docker.followed_log import GapFillingLogStream
from runtime.engine.errors import ContainerNotFound

_BEGAN_S = 1000.0


def make_log_line(at_s: float) -> LogLine:
    return LogLine("stdout", at_s, b"%.1f" % at_s)


class FixedLogStream(AsyncIterator[LogLines]):
    def __init__(self, batches: Sequence[LogLines]) -> None:
        self._batches = [batch for batch in batches if batch]

    async def __anext__(self) -> LogLines:
        await trio.lowlevel.checkpoint()
        if not self._batches:
            raise StopAsyncIteration
        return self._batches.pop(0)


class FailingLogStream(AsyncIterator[LogLines]):
    async def __anext__(self) -> LogLines:
        await trio.lowlevel.checkpoint()
        raise ContainerNotFound("no such container")


class Engine:
    """An engine that still has the lines `kept`. `read_at_s` are the times, by our clock, of reads of the live log."""

    def __init__(self, kept: Sequence[float], *, ahead_s: float = 0.0) -> None:
        self.kept = [make_log_line(at_s) for at_s in kept]
        self.ahead_s = ahead_s
        self.asked: list[tuple[float, float]] = []
        self.now_s = _BEGAN_S + ahead_s

    def between(self, since_s: float, until_s: float) -> FixedLogStream:
        self.asked.append((round(since_s, 3), round(until_s, 3)))
        return FixedLogStream([[one for one in self.kept if since_s <= one.timestamp_s <= until_s]])

    async def time_s(self) -> float:
        await trio.lowlevel.checkpoint()
        return self.now_s - self.ahead_s

    async def read(self, *live: tuple[float, Sequence[float]]) -> list[bytes]:
        """`live` has batches: the time of the read, by the engine's clock, and the times of the lines."""
        log = GapFillingLogStream(
            FixedLogStream([[make_log_line(at_s) for at_s in times] for _, times in live]),
            self.between,
            self.time_s,
            lambda: self.now_s,
        )
        reads, found = [at_s + self.ahead_s for at_s, _ in live], []
        while True:
            self.now_s = reads.pop(0) if reads else self.now_s
            lines = await anext(log, None)
            if lines is None:
                return [one.text for one in found]
            found += lines


async def test_skipped_lines_are_read_again() -> None:
    engine = Engine([1001.0, 1001.5, 1002.0, 1002.5, 1003.0])
    found = await engine.read((1004.0, [1001.0]), (1004.1, [1003.0, 1003.1]))
    assert found == [b"1001.0", b"1001.5", b"1002.0", b"1002.5", b"1003.0", b"1003.1"]


async def test_skipped_lines_within_a_microsecond_of_their_neighbours_are_read_again() -> None:
    engine = Engine([1001.0, 1001.0000005, 1002.9999995, 1003.0, 1003.0000005])
    assert len(await engine.read((1004.0, [1001.0]), (1004.1, [1003.0]))) == 5


async def test_a_notice_replaces_lines_that_are_gone() -> None:
    engine = Engine([1002.0, 1002.5, 1003.0])
    first, notice, *rest = await engine.read((1004.0, [1001.0]), (1004.1, [1003.0]))
    assert first == b"1001.0"
    assert notice.startswith(b"[hivemind: lines of 1.0 s are missing here")
    assert rest == [b"1002.0", b"1002.5", b"1003.0"]


async def test_out_of_order_lines_are_delivered_once() -> None:
    engine = Engine([1001.0, 1001.0002, 1001.0001])
    assert len(await engine.read((1001.1, [1001.0, 1001.0002, 1001.0001]))) == 3


async def test_the_log_ends_if_the_container_is_removed_at_its_exit(monkeypatch: pytest.MonkeyPatch) -> None:
    """As in an update: the engine cannot be asked for more lines, but that does not mean that any are missing."""
    engine = Engine([])
    monkeypatch.setattr(engine, "between", lambda since_s, until_s: FailingLogStream())
    assert await engine.read((1001.0, [1001.0])) == [b"1001.0"]
    _, notice, *rest = await engine.read((1004.0, [1001.0]), (1004.1, [1003.0]))
    assert notice.startswith(b"[hivemind: lines of 2.0 s are missing here")
    assert rest == [b"1003.0"]


async def test_repeated_lines_are_delivered_once() -> None:
    engine = Engine([])
    found = await engine.read(
        (1001.0, [1001.0, 1001.1, 1001.2]), (1001.3, [1001.1, 1001.2, 1001.3]), (1001.4, [1001.3, 1001.4, 1001.3])
    )
    assert found == [b"1001.0", b"1001.1", b"1001.2", b"1001.3", b"1001.4"]


async def test_a_clock_that_is_set_back_loses_no_line() -> None:
    engine = Engine([])
    assert len(await engine.read((1010.0, [1010.0, 1010.1]), (1005.0, [1005.0]), (1005.2, [1005.1, 1005.2]))) == 5


async def test_the_rest_of_an_ended_log_is_read() -> None:
    engine = Engine([1001.0, 1001.5, 1002.0])
    assert await engine.read((1003.0, [1001.0])) == [b"1001.0", b"1001.5", b"1002.0"]


@pytest.mark.parametrize("ahead_s", [0.0, 50.0])
async def test_pauses_of_the_writer_are_not_gaps(ahead_s: float) -> None:
    """Neither older lines nor lines already read are read again, even if the engine's clock differs."""
    engine = Engine([], ahead_s=ahead_s)
    times = [900.0, 950.0, 1001.0, 1002.0, 1003.0]
    assert len(await engine.read((1000.0, times[:2]), *((at_s, [at_s]) for at_s in times[2:]))) == 5
    assert engine.asked == [(1003.0, math.inf)], "only after the end"


@pytest.mark.soak
@pytest.mark.docker
@pytest.mark.parametrize("bench", ["docker"], indirect=True)
async def test_lines_skipped_by_a_stalled_real_engine_get_a_notice(bench: object) -> None:
    """The engine buffers 4,096 lines for its reader. These lines fill two files, and it skips those after them."""
    script = "i=0; while [ $i -lt 30 ]; do seq $((i*500)) $((i*500+499)) | sed 's/$/ {}/'; i=$((i+1)); sleep 0.3; done"
    spec = replace(
        bench.spec(script.replace("{}", "x" * 900)),  # type: ignore[attr-defined]
        log_rotation=LogRotation(max_bytes=2_000_000, max_files=3),
    )
    engine = bench.engine  # type: ignore[attr-defined]
    engine_id = await engine.create(spec)
    await engine.start(engine_id)
    numbers: list[int] = []
    notices = 0
    async with engine.logs(engine_id, follow=True) as lines:
        await anext(lines)
        await trio.sleep(8)
        async for found in lines:
            numbers += [int(one.text.split()[0]) for one in found if one.stream == "stdout"]
            notices += sum(one.stream == "stderr" for one in found)
    gaps = [(before, after) for before, after in itertools.pairwise(numbers) if after != before + 1]
    assert numbers[-1] == 14_999
    assert len(gaps) == notices == 1, gaps
