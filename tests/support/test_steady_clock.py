"""The clock of tests within one process."""

import time

import trio


async def test_the_clock_advances_only_while_waiting() -> None:
    began_s, real_s = trio.current_time(), time.perf_counter()
    with trio.fail_after(0.2):
        time.sleep(0.3)  # noqa: ASYNC251 (the process is stopped)
        await trio.sleep(0.05)
    assert 0.05 <= trio.current_time() - began_s < 0.2
    assert time.perf_counter() - real_s >= 0.35
