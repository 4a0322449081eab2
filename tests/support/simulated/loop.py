"""An event loop beside a synchronous test, with a clock that only moves while everything waits.

The clock stands still while the test computes and while a worker thread or a child process of the loop works. The test
waits in `time.sleep`, in `SimulatedLoop.run`, in `trio.run`, or for data from one of the loop's addresses. The clock
then jumps to the next deadline, so neither a timeout nor an assertion depends on the speed of the machine.

Only the test's own thread is simulated. Servers in other threads and processes keep real time.
"""

import contextvars
import math
import select
import socket
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial, wraps
from typing import Any

import pytest
import trio
from anyio._backends import _trio as anyio_backend
from trio.testing import wait_all_tasks_blocked

from tests.support.simulated import wall_clock
from tests.support.simulated.host import current_host
from tests.support.simulated.timers import Timers

Rule = Callable[[trio.lowlevel.Task], bool]

_BLOCKED_WORK_S = 2.0
"""Work that has taken this much real time may be waiting for a task that sleeps, so the clock takes one step. The step
is no longer than this, because the machine may only have stalled, and the next deadline may be the test's timeout."""
_BRIEF_WORKERS = frozenset(
    {
        "membership.store",
        "runtime.health.listener_check",
        "runtime.health.port_check",
        "runtime.usage_history.sampler",
        "runtime.stores.directory_store",
    }
)
"""Modules with frequent work that only touches small local files. It runs in the loop, since a thread costs more."""
_in_worker = contextvars.ContextVar("in_worker", default=False)


class SimulatedLoop:
    """The loop. `nursery` holds its tasks, which are cancelled when `open_loop` ends."""

    nursery: trio.Nursery
    _token: trio.lowlevel.TrioToken

    def __init__(self) -> None:
        self._timers = Timers(lambda: _BLOCKED_WORK_S if self._working else math.inf)
        self._clock = self._timers.clock
        self._thread: int | None = None
        self._test_waits = False
        self._working = 0
        self._holder = _Holder()
        self._test = threading.get_ident()

    def elapsed_s(self) -> float:
        return self._timers.now_s

    def run[T](self, function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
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

    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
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

    def start_detached(self, function: Callable[..., Awaitable[object]], *arguments: Any) -> None:
        """In the loop, start a task that belongs to no daemon or container, and so goes on while they are paused."""
        contextvars.Context().run(self.nursery.start_soon, function, *arguments)

    def hold(self, is_held: Rule) -> Callable[[], None]:
        """In the loop, run no step of the tasks for which `is_held` is true, until the returned function is called."""
        return self._holder.hold(is_held)

    def hold_tasks(self, is_held: Rule) -> Callable[[], None]:
        """As `hold`, from the test."""
        return partial(self.call, self.run(self.hold_when_idle, is_held))

    async def hold_when_idle(self, is_held: Rule) -> Callable[[], None]:
        """As `hold`, once no thread works. The work of a held task would never end, and so stop the clock."""
        await wait_all_tasks_blocked()
        while self._working:
            await wait_all_tasks_blocked(cushion=0.001)
        return self.hold(is_held)

    def may_block(self) -> bool:
        """Return whether the calling code may use `run`, so that its blocking calls can be simulated."""
        return threading.get_ident() == self._test

    def is_simulated(self) -> bool:
        """Return whether the calling code reads the simulated clock by `time.monotonic`."""
        return self.may_block()

    def _sleep(self, seconds: float) -> None:
        self.run(trio.sleep, seconds)

    def _prepare(self, patch: pytest.MonkeyPatch) -> None:
        """Called before the loop starts."""

    def _adjust_clock(self) -> None:
        busy_s = _BLOCKED_WORK_S if self._working else 0.0
        self._clock.autojump_threshold = busy_s if self._test_waits else math.inf

    def _count_work(self, change: int) -> None:
        self._working += change
        self._adjust_clock()

    def _serve(self, started: Future[None]) -> None:
        async def serve() -> None:
            self._token, self._thread = trio.lowlevel.current_trio_token(), threading.get_ident()
            async with trio.open_nursery() as self.nursery:
                started.set_result(None)
                await trio.sleep_forever()

        trio.run(serve, clock=self._clock)

    def _end(self) -> None:
        self._test_waits = True
        self._adjust_clock()
        self.nursery.cancel_scope.cancel()

    async def _work[T](self, start: Callable[..., Awaitable[T]], /, *arguments: Any, **options: Any) -> T:
        """Hold the clock meanwhile, since trio takes a task that waits for a thread or a process for idle."""
        if trio.lowlevel.current_trio_token() is not self._token:
            return await start(*arguments, **options)
        self._count_work(1)
        mark = _in_worker.set(True)
        try:
            return await start(*arguments, **options)
        finally:
            _in_worker.reset(mark)
            self._count_work(-1)

    def _replace_threads(self, patch: pytest.MonkeyPatch) -> None:
        to_thread, from_thread = trio.to_thread.run_sync, trio.from_thread.run

        def call_back[T](function: Callable[..., Awaitable[T]], *arguments: Any, **options: Any) -> T:
            async def pause_work() -> T:
                self._count_work(-1)
                try:
                    return await function(*arguments)
                finally:
                    self._count_work(1)

            return from_thread(pause_work if _in_worker.get() else partial(function, *arguments), **options)

        async def run_in_loop[T](function: Callable[..., T], *arguments: Any, **_: object) -> T:
            await trio.lowlevel.checkpoint()
            return function(*arguments)

        def run_worker(*arguments: Any, **options: Any) -> Awaitable[Any]:
            is_brief = (
                sys._getframe(1).f_globals["__name__"] in _BRIEF_WORKERS and threading.get_ident() == self._thread
            )
            return run_in_loop(*arguments, **options) if is_brief else self._work(to_thread, *arguments, **options)

        patch.setattr(trio.to_thread, "run_sync", run_worker)
        patch.setattr(trio.from_thread, "run", call_back)

    def _replace_processes(self, patch: pytest.MonkeyPatch) -> None:
        patch.setattr(trio, "run_process", partial(self._work, trio.run_process))

    def _replace_sleep(self, patch: pytest.MonkeyPatch) -> None:
        sleep = trio.sleep

        async def choose(seconds: float) -> None:
            is_timer = 0 < seconds < math.inf and threading.get_ident() == self._thread
            await (self._timers.sleep(seconds) if is_timer else sleep(seconds))

        patch.setattr(trio, "sleep", choose)

    def _simulate_waits(self, patch: pytest.MonkeyPatch, addresses: Collection[str]) -> None:
        """Simulate the calling thread's sleeps, monotonic clock and socket timeouts. Its `trio.run` uses this loop."""
        sleep, monotonic, receive, run = time.sleep, time.monotonic, socket.socket.recv, trio.run
        may_block = self.may_block

        async def wait_readable(connection: socket.socket) -> bool:
            with trio.move_on_after(connection.gettimeout() or math.inf):
                await trio.lowlevel.wait_readable(connection)
                return True
            return False

        def wait_and_receive(connection: socket.socket, *arguments: int) -> bytes:
            blocks = may_block() and connection.gettimeout() != 0 and not _is_readable(connection)
            if blocks and connection.getpeername()[0] in addresses and not self.run(wait_readable, connection):
                raise TimeoutError("timed out")
            return receive(connection, *arguments)

        patch.setattr(time, "sleep", lambda wait_s: self._sleep(wait_s) if may_block() else sleep(wait_s))
        patch.setattr(time, "monotonic", lambda: self.elapsed_s() if self.is_simulated() else monotonic())
        patch.setattr(socket.socket, "recv", wait_and_receive)
        # The options of `trio.run` configure a new loop, so they do not apply to this one.
        patch.setattr(
            trio,
            "run",
            lambda *arguments, **options: self.run(*arguments) if may_block() else run(*arguments, **options),
        )


class _Holder(trio.abc.Instrument):
    """Takes tasks out of trio's queue of runnable tasks, for which trio has no public interface."""

    def __init__(self) -> None:
        self._rules: dict[object, Rule] = {}
        self._held: list[trio.lowlevel.Task] = []

    def hold(self, is_held: Rule) -> Callable[[], None]:
        self._queue = trio._core._run.GLOBAL_RUN_CONTEXT.runner.runq
        self._rules[key := object()] = is_held
        trio.lowlevel.add_instrument(self)
        for task in list(self._queue):
            self.task_scheduled(task)
        return partial(self._release, key)

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        if any(is_held(task) for is_held in self._rules.values()):
            self._queue.remove(task)
            self._held.append(task)

    def release_all(self) -> None:
        for key in list(self._rules):
            self._release(key)

    def _release(self, key: object) -> None:
        if self._rules.pop(key, None) is None:
            return
        if not self._rules:
            trio.lowlevel.remove_instrument(self)
        held, self._held = self._held, []
        for task in held:
            self._queue.append(task)
            self.task_scheduled(task)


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
def open_loop(
    addresses: Collection[str], loop: SimulatedLoop | None = None, start_s: float | None = None
) -> Iterator[SimulatedLoop]:
    """Run a loop whose servers listen at `addresses`. An error of one of its tasks is raised at the end.

    `start_s` is the Unix time at which it starts; by default the present.
    """
    loop = loop or SimulatedLoop()
    started, ended = Future[None](), Future[None]()

    def serve() -> None:
        try:
            loop._serve(started)
        except BaseException as error:
            ended.set_exception(error)
        else:
            ended.set_result(None)

    def read_wall_clock() -> float:
        host = current_host.get()
        return loop.elapsed_s() if host is None else loop.elapsed_s() + sum(host.clock_shifts_s)

    with pytest.MonkeyPatch.context() as patch, wall_clock.follow(read_wall_clock, start_s):
        loop._prepare(patch)
        threading.Thread(target=serve, name="simulated-loop", daemon=True).start()
        started.result()
        loop._replace_threads(patch)
        # These import the function by name. The clock would race ahead of their threads.
        for module in (trio._path, anyio_backend):
            patch.setattr(module, "run_sync", trio.to_thread.run_sync)
        loop._replace_sleep(patch)
        loop._replace_processes(patch)
        loop._simulate_waits(patch, addresses)
        try:
            yield loop
        finally:
            # A task's error may have ended the loop already.
            with suppress(trio.RunFinishedError):
                loop.call(loop._end)
            try:
                ended.result()
            finally:
                # Modules may have kept the replacements, and a later thread may get the same number.
                loop._thread = None
