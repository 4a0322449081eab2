"""An event loop beside a synchronous test, with a clock that only moves while everything waits.

The clock stands still while the test computes and while a worker thread or a child process of the loop works. The test
waits in `time.sleep`, in `SimulatedLoop.run`, in `trio.run`, or for data from one of the loop's addresses. The clock
then jumps to the next deadline, so neither a timeout nor an assertion depends on the speed of the machine.

Only the test's own thread is simulated. Servers in other threads and processes keep real time.
"""

from __future__ import annotations

import contextvars
import math
import select
import socket
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial, wraps
from typing import Any, TypeVar

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from tests.support.simulated import wall_clock

T = TypeVar("T")

_BLOCKED_WORK_S = 2.0
"""Work that has taken this much real time may be waiting for a task that sleeps, so the clock takes one step. The step
is no longer than this, because the machine may only have stalled, and the next deadline may be the test's timeout."""
_LATE_S = 1e-9
"""Timers end a little late, as real ones do. Code that sleeps until `now > deadline` would otherwise spin for good."""


class SimulatedLoop:
    """The loop. `nursery` holds its tasks, which are cancelled when `open_loop` ends."""

    nursery: trio.Nursery
    _token: trio.lowlevel.TrioToken

    def __init__(self) -> None:
        self._clock = MockClock()
        self._clock.jump = self._jump  # type: ignore[method-assign]
        self._test_waits = False
        self._working = 0

    def elapsed_s(self) -> float:
        return self._clock.current_time()

    def run(self, function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """Run an async function in the loop, and let time pass until it returns."""

        async def wait() -> T:
            self._test_waits = True
            self._adjust_clock()
            try:
                return await function(*arguments)
            finally:
                self._test_waits = False
                self._adjust_clock()

        return trio.from_thread.run(wait, trio_token=self._token)

    def call(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call a synchronous function in the loop. No time passes."""
        return trio.from_thread.run_sync(function, *arguments, trio_token=self._token)

    @contextmanager
    def repeat(self, functions: Iterable[Callable[[], Awaitable[object]]], *, pause_s: float) -> Iterator[None]:
        """Call each function again and again in a task of its own. The end of the context waits for running calls."""
        stop, ended = trio.Event(), trio.Event()

        async def call_until_stop(function: Callable[[], Awaitable[object]]) -> None:
            while not stop.is_set():
                await function()
                await trio.sleep(pause_s)

        async def call_all() -> None:
            async with trio.open_nursery() as nursery:
                for function in functions:
                    nursery.start_soon(call_until_stop, function)
            ended.set()

        self.call(self.nursery.start_soon, call_all)
        try:
            yield
        finally:
            self.call(stop.set)
            self.run(ended.wait)

    def hold_tasks(self, is_held: Callable[[trio.lowlevel.Task], bool]) -> Callable[[], None]:
        """Run no step of the tasks for which `is_held` is true, until the returned function is called."""
        holder = _Holder(is_held)

        async def begin() -> None:
            # The work of a held task would never end, and so stop the clock.
            await wait_all_tasks_blocked()
            while self._working:
                await wait_all_tasks_blocked(cushion=0.001)
            holder.begin()

        self.run(begin)
        return partial(self.call, holder.end)

    def _jump(self, seconds: float) -> None:
        MockClock.jump(self._clock, (min(seconds, _BLOCKED_WORK_S) if self._working else seconds) + _LATE_S)

    def _adjust_clock(self) -> None:
        busy_s = _BLOCKED_WORK_S if self._working else 0.0
        self._clock.autojump_threshold = busy_s if self._test_waits else math.inf

    def _count_work(self, change: int) -> None:
        self._working += change
        self._adjust_clock()

    def _serve(self, started: Future[None]) -> None:
        async def serve() -> None:
            self._token = trio.lowlevel.current_trio_token()
            async with trio.open_nursery() as self.nursery:
                started.set_result(None)
                await trio.sleep_forever()

        trio.run(serve, clock=self._clock)

    def _end(self) -> None:
        self._test_waits = True
        self._adjust_clock()
        self.nursery.cancel_scope.cancel()

    def _hold_clock_for_work(self, patch: pytest.MonkeyPatch) -> None:
        """Trio takes a task that waits for a thread or a process for idle."""
        in_worker = contextvars.ContextVar("in_worker", default=False)
        to_thread, from_thread = trio.to_thread.run_sync, trio.from_thread.run

        async def work(start: Callable[..., Awaitable[T]], /, *arguments: Any, **options: Any) -> T:
            if trio.lowlevel.current_trio_token() is not self._token:
                return await start(*arguments, **options)
            self._count_work(1)
            mark = in_worker.set(True)
            try:
                return await start(*arguments, **options)
            finally:
                in_worker.reset(mark)
                self._count_work(-1)

        def call_back(function: Callable[..., Awaitable[T]], *arguments: Any, **options: Any) -> T:
            async def pause_work() -> T:
                self._count_work(-1)
                try:
                    return await function(*arguments)
                finally:
                    self._count_work(1)

            return from_thread(pause_work if in_worker.get() else partial(function, *arguments), **options)

        patch.setattr(trio.to_thread, "run_sync", partial(work, to_thread))
        patch.setattr(trio, "run_process", partial(work, trio.run_process))
        patch.setattr(trio.from_thread, "run", call_back)

    def _simulate_waits(self, patch: pytest.MonkeyPatch, addresses: Collection[str]) -> None:
        """Simulate the calling thread's sleeps, monotonic clock and socket timeouts. Its `trio.run` uses this loop."""
        test = threading.current_thread()
        sleep, monotonic, receive, run = time.sleep, time.monotonic, socket.socket.recv, trio.run

        def is_test() -> bool:
            return threading.current_thread() is test

        async def wait_readable(connection: socket.socket) -> bool:
            with trio.move_on_after(connection.gettimeout() or math.inf):
                await trio.lowlevel.wait_readable(connection)
                return True
            return False

        def wait_and_receive(connection: socket.socket, *arguments: int) -> bytes:
            blocks = is_test() and connection.gettimeout() != 0 and not _is_readable(connection)
            if blocks and connection.getpeername()[0] in addresses and not self.run(wait_readable, connection):
                raise TimeoutError("timed out")
            return receive(connection, *arguments)

        patch.setattr(time, "sleep", lambda wait_s: self.run(trio.sleep, wait_s) if is_test() else sleep(wait_s))
        patch.setattr(time, "monotonic", lambda: self.elapsed_s() if is_test() else monotonic())
        patch.setattr(socket.socket, "recv", wait_and_receive)
        patch.setattr(
            trio, "run", lambda *arguments, **options: (self.run if is_test() else run)(*arguments, **options)
        )


class _Holder(trio.abc.Instrument):
    """Takes tasks out of trio's queue of runnable tasks, for which trio has no public interface."""

    def __init__(self, is_held: Callable[[trio.lowlevel.Task], bool]) -> None:
        self._is_held = is_held
        self._held: list[trio.lowlevel.Task] = []

    def begin(self) -> None:
        self._queue = trio._core._run.GLOBAL_RUN_CONTEXT.runner.runq
        trio.lowlevel.add_instrument(self)

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        if self._is_held(task):
            self._queue.remove(task)
            self._held.append(task)

    def end(self) -> None:
        trio.lowlevel.remove_instrument(self)
        self._queue.extend(self._held)


def _is_readable(connection: socket.socket) -> bool:
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return bool(poll.poll(0))


def in_loop(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run an async test in the loop of its fixture's cluster. It must not call synchronous clients."""

    @wraps(test)
    def run(*arguments: Any, **fixtures: Any) -> None:
        trio.run(partial(test, *arguments, **fixtures))

    return run


@contextmanager
def open_loop(addresses: Collection[str]) -> Iterator[SimulatedLoop]:
    """Run a loop whose servers listen at `addresses`. An error of one of its tasks is raised at the end."""
    loop = SimulatedLoop()
    started, ended = Future[None](), Future[None]()

    def serve() -> None:
        try:
            loop._serve(started)
        except BaseException as error:
            ended.set_exception(error)
        else:
            ended.set_result(None)

    with pytest.MonkeyPatch.context() as patch, wall_clock.follow(loop.elapsed_s):
        threading.Thread(target=serve, name="simulated-loop", daemon=True).start()
        started.result()
        loop._hold_clock_for_work(patch)
        loop._simulate_waits(patch, addresses)
        try:
            yield loop
        finally:
            # A task's error may have ended the loop already.
            with suppress(trio.RunFinishedError):
                loop.call(loop._end)
            ended.result()
