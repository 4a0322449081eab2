"""A loop in which exactly one thing runs at a time, in an order that depends only on a seed.

The loop is paused while the test computes. Worker threads are greenlets, which run within one step of their task until
they end or wait. So a worker that really blocks, as for a child process, stops everything for that long.
"""

import contextvars
import hashlib
import subprocess
import threading
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Any

import outcome
import pytest
import trio
from greenlet import getcurrent, greenlet

from hivemind.client._sync import transport
from runtime import bulk_transfer
from tests.support.simulated.host import current_host
from tests.support.simulated.loop import SimulatedLoop


class _Worker(greenlet):  # type: ignore[misc]
    """Stands in for a worker thread. It switches to its task with an async function that the task is to await."""


class LockstepLoop(SimulatedLoop):
    """`run` also works in workers, and `call` everywhere."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self._seed = seed
        self._test_waits = True
        self._requests = SimpleQueue[Callable[[], Awaitable[Any]]]()
        self._results = SimpleQueue[outcome.Outcome[Any]]()
        self._is_over = False

    def run[T](self, function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        if isinstance(worker := getcurrent(), _Worker):
            result: outcome.Outcome[T] = worker.parent.switch(partial(function, *arguments))
            return result.unwrap()
        assert threading.get_ident() == self._test, "only the test and workers may block in a simulation with a seed"
        if self._is_over:
            raise trio.RunFinishedError("the simulation has ended")
        self._requests.put(partial(function, *arguments))
        try:
            result = self._results.get()
        except BaseException:
            # The test's timeout, or Ctrl-C. The loop would take no further request.
            self._is_over = True
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(self.nursery.cancel_scope.cancel)
            raise
        return result.unwrap()

    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        async def call() -> T:
            return function(*arguments)

        return function(*arguments) if threading.get_ident() == self._thread else self.run(call)

    def pause_worker(self, seconds: float) -> None:
        """Let time pass in a worker, which cannot be cancelled meanwhile. In the loop itself, none can pass."""
        if seconds and isinstance(getcurrent(), _Worker):
            self.run(_sleep_shielded, seconds)

    def digest_schedule(self) -> str:
        """Return a digest that almost certainly differs if any turn so far had another number of runnable tasks."""
        return hashlib.sha256(repr(trio._core._run._r.getstate()).encode()).hexdigest()[:16]

    def may_block(self) -> bool:
        return threading.get_ident() == self._test or isinstance(getcurrent(), _Worker)

    def is_simulated(self) -> bool:
        return threading.get_ident() in (self._test, self._thread)

    def _sleep(self, seconds: float) -> None:
        # A daemon's threads cannot be cancelled. Those of the test must end with the simulation.
        self.run(trio.sleep if current_host.get() is None else _sleep_shielded, seconds)

    def _prepare(self, patch: pytest.MonkeyPatch) -> None:
        # Trio's hook for Hypothesis: it sorts each batch of tasks, and shuffles it with this generator.
        patch.setattr(trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
        patch.setattr(trio._core._run, "_r", type(trio._core._run._r)(self._seed))

    def _serve(self, started: Future[None]) -> None:
        async def serve() -> None:
            self._token, self._thread = trio.lowlevel.current_trio_token(), threading.get_ident()
            self._adjust_clock()
            async with trio.open_nursery() as self.nursery:
                started.set_result(None)
                try:
                    await self._serve_requests()
                finally:
                    self._holder.release_all()

        try:
            trio.run(serve, clock=self._clock)
        finally:
            self._is_over = True
            self._results.put(outcome.Error(trio.RunFinishedError("the simulation has ended")))

    async def _serve_requests(self) -> None:
        while True:
            # This blocks all tasks while it is the test's turn.
            result = await outcome.acapture(self._requests.get())
            if self.nursery.cancel_scope.cancel_called:
                return
            self._results.put(result)

    def _replace_threads(self, patch: pytest.MonkeyPatch) -> None:
        threads = trio.to_thread.run_sync, trio.from_thread.run, trio.from_thread.run_sync
        check_cancelled, perf_counter = trio.from_thread.check_cancelled, time.perf_counter

        def in_loop(simulated: Callable[..., Any], real: Callable[..., Any]) -> Callable[..., Any]:
            def choose(*arguments: Any, **options: Any) -> Any:
                return (simulated if threading.get_ident() == self._thread else real)(*arguments, **options)

            return choose

        patch.setattr(trio.to_thread, "run_sync", in_loop(_run_worker, threads[0]))
        patch.setattr(trio.from_thread, "run", in_loop(self.run, threads[1]))
        patch.setattr(trio.from_thread, "run_sync", in_loop(self.call, threads[2]))
        cancel_point = partial(self.run, trio.lowlevel.checkpoint_if_cancelled)
        patch.setattr(trio.from_thread, "check_cancelled", in_loop(cancel_point, check_cancelled))
        # Long work yields after a slice of real time.
        patch.setattr(time, "perf_counter", in_loop(self.elapsed_s, perf_counter))
        # A transfer's thread polls its socket for a while, before it leaves the waiting to the loop.
        patch.setattr(bulk_transfer, "_poll_socket", lambda waits: False)
        patch.setattr(transport, "sleep", lambda seconds: time.sleep(seconds))

    def _replace_processes(self, patch: pytest.MonkeyPatch) -> None:
        patch.setattr(trio, "run_process", _run_in_one_step)


async def _run_in_one_step(
    command: Sequence[str], *, stdin: bytes | int = b"", check: bool = True, **options: Any
) -> subprocess.CompletedProcess[bytes]:
    """Block the loop for a real program. Its pipes would wake their tasks in an order that no seed controls."""
    await trio.lowlevel.checkpoint()
    options["input" if isinstance(stdin, bytes) else "stdin"] = stdin
    for stream in ("stdout", "stderr"):
        if options.pop(f"capture_{stream}", False):
            options[stream] = subprocess.PIPE
    return subprocess.run(command, check=check, **options)  # noqa: ASYNC221


async def _sleep_shielded(seconds: float) -> None:
    with trio.CancelScope(shield=True):
        await trio.sleep(seconds)


async def _run_worker[T](
    function: Callable[..., T], *arguments: Any, limiter: trio.CapacityLimiter | None = None, **_: object
) -> T:
    worker = _Worker(outcome.capture)
    worker.gr_context = contextvars.copy_context()
    if limiter is None:
        await trio.lowlevel.checkpoint()
    else:
        await limiter.acquire_on_behalf_of(worker)
    try:
        message = worker.switch(function, *arguments)
        while not worker.dead:
            message = worker.switch(await outcome.acapture(message))
    finally:
        if limiter is not None:
            limiter.release_on_behalf_of(worker)
    result: outcome.Outcome[T] = message
    return result.unwrap()
