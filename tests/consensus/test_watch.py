"""Tests waiting for conditions on the replicated state."""

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from consensus.replica.watch import AppliedIndexWatch


async def test_a_task_is_woken_only_when_its_condition_holds(nursery):
    watch, callers, done = AppliedIndexWatch(), [], trio.Event()

    def is_reached():
        callers.append(trio.lowlevel.current_task().name)
        return watch.index >= 50

    async def wait():
        await watch.wait_until(is_reached)
        done.set()

    nursery.start_soon(wait, name="waiter")
    for index in range(1, 51):
        await wait_all_tasks_blocked()
        assert not done.is_set()
        watch.advance(index)
    await done.wait()
    assert callers.count("waiter") == 2


async def test_a_condition_that_has_ended_before_the_task_runs_is_awaited_again():
    watch = AppliedIndexWatch()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.wait_until, lambda: watch.index % 2)
        await wait_all_tasks_blocked()
        watch.advance(1)
        watch.advance(2)
        await wait_all_tasks_blocked()
        assert nursery.child_tasks
        watch.advance(3)


async def test_the_error_of_a_condition_is_raised_in_its_task_and_other_tasks_continue():
    watch = AppliedIndexWatch()

    async def fail():
        with pytest.raises(ZeroDivisionError):
            await watch.wait_until(lambda: 0 // (1 - watch.index))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(fail)
        await wait_all_tasks_blocked()
        nursery.start_soon(watch.wait_until, lambda: watch.index)
        await wait_all_tasks_blocked()
        watch.advance(1)


async def test_the_condition_of_a_cancelled_wait_is_not_called_again(autojump_clock):
    watch, calls = AppliedIndexWatch(), []
    with trio.move_on_after(1):
        await watch.wait_until(lambda: calls.append(watch.index))
    watch.advance(1)
    assert calls == [0]
