"""The Raft tick loop, which runs the core whenever a timer is due or input has arrived.

A tick is one pass of the core over its pending messages, proposals, replication and committed entries.
"""

import time
from collections.abc import Callable

import trio

from consensus.raft.wait_primitives import Deadlines, InterruptibleSleep

from .core import Core


class TickLoop:
    """Schedules the ticks of one Raft core, and calls `observe` after each."""

    def __init__(self, core: Core, observe: Callable[[], None]) -> None:
        self._core = core
        self._observe = observe
        self._alarm = InterruptibleSleep()
        self._deadlines = Deadlines()
        self._failure: Exception | None = None
        self._stepping_s = 0.0
        """Time spent in ticks since `run` last woke up. Limits the inline ticks of `tick_inline`."""

    async def run(self) -> None:
        """Run ticks until cancelled. Re-raises any error of a tick."""
        core = self._core
        while True:
            if self._failure is not None:
                raise self._failure
            self._stepping_s = 0.0
            self._tick()
            if core.wants_pump:
                await trio.lowlevel.checkpoint()
                continue
            await self._alarm.sleep(min(core.next_tick_s() - core.clock(), self._deadlines.expire()))

    def request_tick(self) -> None:
        """Request a tick in the next event loop iteration."""
        self._alarm.interrupt()

    def tick_inline(self) -> None:
        """Run a tick inline, to react to a voter's message or a finished flush without an event loop round trip.

        If inline ticks have already used `step_slice_s` since the last scheduled tick, only request a tick instead: a
        single socket read can contain many messages.
        """
        core = self._core
        if self._stepping_s > core.settings.step_slice_s:
            self.request_tick()
            return
        try:
            self._tick()
        except Exception as error:
            # Let `run` raise the error, because it is unrelated to the caller's task.
            self._failure = error
            self.request_tick()
        if core.wants_pump:
            self.request_tick()
        elif core.news_due_s > core.clock():
            self._alarm.wake_by(core.news_due_s)

    def on_flush_finished(self) -> None:
        """Handle a finished flush: on the leader, tick, because entries may now be committed.

        A follower needs no tick, as its held responses have already been sent.
        """
        if self._core.is_leader():
            self.tick_inline()

    def set_event_after(self, timeout_s: float, over: trio.Event) -> None:
        """Set the event `over` after `timeout_s`, unless it has been set by then."""
        deadline_s = self._core.clock() + timeout_s
        self._deadlines.add(deadline_s, over)
        self._alarm.wake_by(deadline_s)

    def _tick(self) -> None:
        """Run one tick and then start the flush, so that the disk write overlaps with the messages sent."""
        core = self._core
        began_s = time.monotonic()
        core.tick()
        self._stepping_s += time.monotonic() - began_s
        core.durability.start_flush()
        self._observe()
