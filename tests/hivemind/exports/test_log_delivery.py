"""Tests log delivery to an unreachable or slow target, under virtual time."""

import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import httpx2
import pytest
import trio
import trio.testing
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsPartialSuccess, ExportLogsServiceResponse

from hivemind.exports import log_shipper as couriers
from hivemind.exports.container_log import ContainerLogForwarder
from hivemind.exports.delivery import RejectedItems, RequestTooLarge, RetryingDelivery, TargetAway, TargetRefuses
from hivemind.exports.log_lines import START, LogChunk, LogOrigin, estimate_memory_bytes
from hivemind.exports.log_position_store import LogPositionStore
from hivemind.exports.log_shipper import LogShipper
from hivemind.exports.response_classification import PROTOBUF, parse_otlp_rejected_items
from runtime.container_access import LogLine
from tests.hivemind.exports.fake_logs import FakeLogs

ORIGIN = LogOrigin(node="n", container="web-0", id="t1", app="web")
LINES_PER_S = 1000


class Target:
    """Away in some seconds of virtual time, slow in others."""

    def __init__(self, *, away: range = range(0), slow: range = range(0)) -> None:
        self._away, self._slow = away, slow
        self.taken: list[bytes] = []
        self.refuses: set[bytes] = set()
        self.most_lines = 10**9

    async def send(self, parts: Sequence[LogChunk]) -> RejectedItems:
        second = int(trio.current_time())
        if second in self._away:
            await trio.sleep(0.1)
            raise TargetAway("away")
        await trio.sleep(2.0 if second in self._slow else 0.01)
        texts = [line.text for part in parts for line in part.lines]
        if len(texts) > self.most_lines:
            raise RequestTooLarge("too large")
        if self.refuses & set(texts):
            raise TargetRefuses("bad line")
        self.taken += texts
        return RejectedItems()


async def _write_log(logs: FakeLogs, seconds: int) -> None:
    begin_s = trio.current_time()
    for number in range(seconds * LINES_PER_S):
        if number % 100 == 0:
            await trio.sleep_until(begin_s + number / LINES_PER_S)
        logs.write("t1", LogLine("stdout", 1e9 + number / LINES_PER_S, b"%d" % number))
    logs.end("t1")


@pytest.mark.slow
async def test_no_line_is_lost_or_duplicated_and_memory_is_bounded(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, tmp_path: Path
) -> None:
    most = 200 * 5000
    monkeypatch.setattr(couriers, "MAX_BUFFERED_BYTES", most)
    monkeypatch.setattr(couriers, "BATCH_BYTES", most // 4)
    begin_s = trio.current_time()
    away, slow = (range(int(begin_s) + at, int(begin_s) + at + 20) for at in (10, 32))
    logs, target, delivery = FakeLogs(), Target(away=away, slow=slow), RetryingDelivery("logging", random.Random(1))
    courier, positions = LogShipper(target, delivery), LogPositionStore(tmp_path / "positions.json")
    waiting, open_logs = [], []

    async def watch() -> None:
        while True:
            waiting.append(sum(estimate_memory_bytes(each.part.lines) for each in courier._waiting))
            open_logs.append(logs.readers)
            await trio.sleep(1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(courier.run)
        nursery.start_soon(watch)
        logs.write("t1")
        nursery.start_soon(_write_log, logs, 60)
        await ContainerLogForwarder(ORIGIN, logs, courier, positions, begin_s=0.0).forward_until_end()  # type: ignore[arg-type]
        while delivery.sent < 60 * LINES_PER_S:  # noqa: ASYNC110 - virtual time
            await trio.sleep(1)
        nursery.cancel_scope.cancel()
    assert target.taken == [b"%d" % number for number in range(60 * LINES_PER_S)]
    assert (delivery.dropped, delivery.problem) == (0, "")
    assert max(waiting) < most + 250 * 500
    assert 0 in open_logs, "the log was kept open although there was no room"


async def test_a_rejected_batch_is_counted_and_delivery_continues(autojump_clock: trio.testing.MockClock) -> None:
    target, delivery = Target(), RetryingDelivery("logging", random.Random(1))
    target.refuses = {b"bad"}
    courier = LogShipper(target, delivery)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(courier.run)
        for text in (b"bad", b"good"):
            taken = trio.Event()
            part = LogChunk(ORIGIN, START, [LogLine("stdout", 1.0, text)])
            await courier.give(part, taken.set)
            await taken.wait()
        nursery.cancel_scope.cancel()
    assert target.taken == [b"good"]
    assert (delivery.sent, delivery.dropped) == (1, 1)


async def test_a_target_may_limit_the_size_of_requests(autojump_clock: trio.testing.MockClock) -> None:
    target, delivery, taken = Target(), RetryingDelivery("logging", random.Random(1)), trio.Event()
    target.most_lines, target.refuses = 3, {b"7"}
    courier = LogShipper(target, delivery)
    lines = [LogLine("stdout", 1.0, b"%d" % number) for number in range(20)]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(courier.run)
        await courier.give(LogChunk(ORIGIN, START, lines[:12]), lambda: None)
        await courier.give(LogChunk(ORIGIN, START.advance_past(lines[:12]), lines[12:]), taken.set)
        await taken.wait()
        nursery.cancel_scope.cancel()
    assert target.taken == [line.text for line in lines if line.text not in (b"6", b"7", b"8")]
    assert (delivery.sent, delivery.dropped) == (17, 3)


async def test_a_split_batch_is_not_restarted_after_a_failure(autojump_clock: trio.testing.MockClock) -> None:
    class Limited(Target):
        """Takes a request of up to 3 lines each second."""

        last_s = -1.0

        async def send(self, parts: Sequence[LogChunk]) -> RejectedItems:
            if trio.current_time() < self.last_s + 1:
                raise TargetAway("slow down")
            refused = await super().send(parts)
            self.last_s = trio.current_time()
            return refused

    target, delivery, taken = Limited(), RetryingDelivery("logging", random.Random(1)), trio.Event()
    target.most_lines = 3
    courier, lines = LogShipper(target, delivery), [LogLine("stdout", 1.0, b"%d" % number) for number in range(12)]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(courier.run)
        await courier.give(LogChunk(ORIGIN, START, lines), taken.set)
        with trio.fail_after(600):
            await taken.wait()
        nursery.cancel_scope.cancel()
    assert target.taken == [line.text for line in lines]


@pytest.mark.parametrize(
    ("partial", "expected"),
    [
        (ExportLogsPartialSuccess(rejected_log_records=2, error_message="too old"), (1, 2, "working")),
        (ExportLogsPartialSuccess(rejected_log_records=3), (0, 3, "failing")),
        (ExportLogsPartialSuccess(error_message="a hint"), (3, 0, "working")),
        (None, (3, 0, "working")),
    ],
)
async def test_an_otlp_receiver_may_reject_single_lines(partial: Any, expected: tuple[int, int, str]) -> None:
    body = ExportLogsServiceResponse(partial_success=partial).SerializeToString()
    request = httpx2.Request("POST", "http://otlp.example/v1/logs")
    answer = httpx2.Response(200, headers={"content-type": PROTOBUF}, content=body, request=request)
    delivery = RetryingDelivery("logging", random.Random(1))

    async def send() -> RejectedItems:
        return parse_otlp_rejected_items(answer)

    await delivery.send_with_retries(send, 3)
    status = delivery.status("http://otlp.example")
    assert (status.sent, status.dropped, status.state) == expected
    assert ("refuses" in status.message) == bool(status.dropped)


@pytest.mark.parametrize("body", [b"", b"ok", b"\x0a", b"\x0a\x02\x08", b"\x08\x01", b"\x0a\x04\x08\x01\x10\x01"])
def test_other_responses_reject_no_lines(body: bytes) -> None:
    assert (
        parse_otlp_rejected_items(httpx2.Response(200, headers={"content-type": PROTOBUF}, content=body))
        == RejectedItems()
    )


def test_positions_survive_a_restart_and_a_damaged_file(tmp_path: Path) -> None:
    path = tmp_path / "positions.json"

    async def put() -> None:
        positions = LogPositionStore(path)
        positions.load()
        positions.put("t1", START)
        positions.put("gone", START)
        positions.keep_only({"t1"})
        with trio.move_on_after(0.01):
            await positions.run()

    trio.run(put)
    again = LogPositionStore(path)
    again.load()
    assert (again.get("t1"), again.get("gone")) == (START, None)
    path.write_bytes(b'{"t1": [')
    again.load()
    assert again.get("t1") is None
    again.clear_and_delete_file()
    assert not path.exists()
