"""Stands in for the nftables rules that stop a container's packets when its lease ends."""

import math
import time

import trio

from runtime.volumes.fence.interface import EnforcedFence, LeaseTimer


class SimulatedFence:
    """The `Fence` of one network. It needs no daemon to close."""

    def __init__(self, number: int) -> None:
        self.number = number
        self._volumes = frozenset[str]()
        self._open_until_s = math.inf
        self._timers = 0
        self._timer_ends_s: dict[int, float] = {}
        self._changed = trio.Event()

    def is_closed(self, now_s: float) -> bool:
        """`now_s` is by the simulation's clock."""
        return now_s >= self._open_until_s

    async def wait_open(self) -> None:
        while self.is_closed(trio.current_time()):
            await self._changed.wait()

    def read(self) -> EnforcedFence:
        return EnforcedFence(
            self._volumes, max(0.0, self._open_until_s - trio.current_time()) if self._volumes else 0.0
        )

    def start_timer(self, length_s: float) -> LeaseTimer:
        now_s = trio.current_time()
        self._timers += 1
        self._timer_ends_s = {number: end_s for number, end_s in self._timer_ends_s.items() if end_s > now_s}
        self._timer_ends_s[self._timers] = now_s + length_s
        return LeaseTimer(self._timers, time.time() + length_s)

    def enforce(self, volumes: frozenset[str], timer: LeaseTimer | None) -> None:
        self._set(volumes, -math.inf if timer is None else self._timer_ends_s.get(timer.number, -math.inf))

    def lift(self) -> None:
        self._set(frozenset(), math.inf)

    def release(self) -> None:
        """The rules stay."""

    def _set(self, volumes: frozenset[str], open_until_s: float) -> None:
        self._volumes, self._open_until_s = volumes, open_until_s
        self._changed.set()
        self._changed = trio.Event()
