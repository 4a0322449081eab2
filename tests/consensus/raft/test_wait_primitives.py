"""Sleeps that end early, and deadlines of events."""

import math

import trio

from consensus.raft.wait_primitives import Deadlines, InterruptibleSleep


async def test_an_alarm_wakes_when_rung_or_at_its_earliest_deadline(autojump_clock):
    alarm = InterruptibleSleep()
    began_s = trio.current_time()
    await alarm.sleep(5)
    assert trio.current_time() == began_s + 5
    async with trio.open_nursery() as nursery:
        nursery.start_soon(alarm.sleep, 100)
        await trio.sleep(1)
        alarm.wake_by(began_s + 9)
        alarm.wake_by(began_s + 56)
    assert trio.current_time() == began_s + 9
    async with trio.open_nursery() as nursery:
        nursery.start_soon(alarm.sleep, 100)
        await trio.sleep(1)
        alarm.interrupt()
    assert trio.current_time() == began_s + 10


async def test_an_alarm_rung_before_the_sleep_wakes_it_once(autojump_clock):
    alarm = InterruptibleSleep()
    began_s = trio.current_time()
    alarm.interrupt()
    await alarm.sleep(5)
    assert trio.current_time() == began_s
    await alarm.sleep(5)
    assert trio.current_time() == began_s + 5


async def test_deadlines_set_only_unset_events(autojump_clock):
    deadlines, events = Deadlines(), [trio.Event() for _ in range(3)]
    now_s = trio.current_time()
    for event, after_s in zip(events, (3, 1, 2), strict=True):
        deadlines.add(now_s + after_s, event)
    events[1].set()
    assert deadlines.expire() == 2
    await trio.sleep(2)
    assert deadlines.expire() == 1
    assert [event.is_set() for event in events] == [False, True, True]
    events[0].set()
    assert deadlines.expire() == math.inf


def test_deadlines_forget_events_that_are_set():
    deadlines = Deadlines()
    for number in range(1000):
        event = trio.Event()
        deadlines.add(number, event)
        event.set()
    assert len(deadlines._waiting) <= 1
