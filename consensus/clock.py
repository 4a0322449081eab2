"""The time by which a daemon decides: its machine's clock, unless that has jumped, or disagrees with the other nodes'.

Whatever prunes, expires, signs or stamps by the time reads `now_s`. Until a daemon calls `CLOCK.start`, that is the
machine's clock, as in the command line and in tests. `hivemind.cluster.clock_watch` compares the clocks.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from msgspec import Struct

TOLERANCE_S = 10.0
"""Clocks that are closer agree, and a smaller step of a clock is followed at once."""
SETTLED_S = 300.0
"""A clock that no other one confirms or contradicts counts after it has run evenly for so long."""
LEAP_S = 1800.0
"""A daemon that starts this much later than the last recorded time doubts its clock, until that is reliable."""
DOUBTED_PAUSE_S = 10.0
"""How often work that waits for the end of that doubt looks again."""


class Reading(Struct, frozen=True):
    """The clocks of one node at one moment, in Unix seconds. Other versions read it, so fields may only be added.

    Attributes:
        machine_s, agreed_s: the time of the machine, and the time by which its daemon decides.
        even_s: for how long the machine's clock has run without a jump, at most since the daemon's start.
        is_confirmed: whether `agreed_s` is the time of a majority.
    """

    machine_s: float
    agreed_s: float
    even_s: float
    is_confirmed: bool


def read_steady_s() -> float:
    """Return the seconds of a clock that nobody can set, and that goes on while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def read_machine_s() -> float:
    return time.time()


class Clock:
    """Follows the machine's clock while that is right, and counts on by the steady clock while it is not.

    Attributes:
        is_confirmed: as in Reading.
    """

    def __init__(
        self, machine_s: Callable[[], float] = read_machine_s, steady_s: Callable[[], float] = read_steady_s
    ) -> None:
        self.is_confirmed = False
        self._machine_s = machine_s
        self._steady_s = steady_s
        self._held_s: float | None = None
        """While the machine's clock is wrong, the right time minus the steady clock."""
        self._seen_s: float | None = None
        """The machine's clock minus the steady clock at the last look; None before `start`."""
        self._even_since_s = 0.0
        self._earliest_s = 0.0
        self._doubt_s: float | None = None
        """While the time of the start is in doubt, the last recorded time minus the steady clock."""
        self._is_continuous = False

    def start(self, earliest_s: float = 0.0, last_s: float | None = None) -> None:
        """Begin to look for jumps of the machine's clock.

        `earliest_s` is the Unix time from which the node's certificate is valid. A node with an earlier time accepts no
        other node, and so cannot learn the right one: a jump past `earliest_s` is taken as the correction.

        `last_s` is the time that the previous daemon has recorded. If the machine's clock is earlier, the time goes on
        from there, as after a jump.
        """
        self._earliest_s = earliest_s
        self._even_since_s = self._steady_s()
        self._seen_s, self._held_s, self.is_confirmed = self._machine_s() - self._even_since_s, None, False
        self._doubt_s, self._is_continuous = None, False
        if last_s is not None:
            recorded_s = last_s - self._even_since_s
            self._is_continuous = -TOLERANCE_S <= self._seen_s - recorded_s <= LEAP_S
            if not self._is_continuous:
                self._doubt_s = recorded_s
                self._hold(max(recorded_s, self._seen_s))

    def stop(self) -> None:
        """Be the machine's clock again."""
        self._seen_s = self._held_s = None

    def now_s(self) -> float:
        """Return the time in Unix seconds. Threads may call it, too."""
        if (seen_s := self._seen_s) is None:
            return self._machine_s()
        before_s, machine_s, steady_s = self._steady_s(), self._machine_s(), self._steady_s()
        # A process that was stopped between the readings has seen no jump.
        if steady_s - before_s < TOLERANCE_S / 10:
            base_s = self._seen_s = machine_s - steady_s
            if abs(base_s - seen_s) > TOLERANCE_S:
                self._even_since_s = steady_s
                former_s = seen_s if self._held_s is None else self._held_s
                is_correction = not self.is_confirmed and former_s + steady_s < self._earliest_s <= machine_s
                # After a jump at the start, one back towards the recorded time is the correction.
                doubt_s = self._doubt_s
                is_return = doubt_s is not None and doubt_s - TOLERANCE_S <= base_s < max(former_s, doubt_s + LEAP_S)
                self._hold(base_s if is_correction or is_return else former_s)
        return machine_s if (held_s := self._held_s) is None else held_s + steady_s

    @property
    def error_s(self) -> float:
        """By how much the machine's clock is ahead; 0 while it is followed."""
        self.now_s()
        return 0.0 if self._held_s is None or self._seen_s is None else self._seen_s - self._held_s

    @property
    def is_reliable(self) -> bool:
        """Whether the time is good enough to sign a node's certificate, without which no other node would answer."""
        return self._seen_s is None or self.is_confirmed or self.read().even_s >= SETTLED_S

    @property
    def is_doubted(self) -> bool:
        """Whether the clock has jumped since the previous daemon, and nothing has confirmed that yet."""
        return self._doubt_s is not None and self._seen_s is not None

    @property
    def is_trusted(self) -> bool:
        """Whether the time is good enough to correct the stored ones."""
        return self.is_confirmed or (not self.error_s and (self._is_continuous or self.is_reliable))

    def limit_s(self, time_s: float) -> float:
        """Return `time_s`, or while the clock is doubted at most the time that has certainly been reached."""
        doubt_s = self._doubt_s
        return time_s if doubt_s is None or self._seen_s is None else min(time_s, doubt_s + self._steady_s())

    def read(self) -> Reading:
        agreed_s = self.now_s()
        return Reading(self._machine_s(), agreed_s, self._steady_s() - self._even_since_s, self.is_confirmed)

    def compare(self, others: Sequence[Reading]) -> None:
        """Take the time of the majority, or else of the clock that has run evenly for the longest time.

        `others` are the readings of the nodes that have answered, as of now.
        """
        own = self.read()
        readings = [own, *others]
        groups = [[each.machine_s for each in readings if _agree(each.machine_s, one.machine_s)] for one in readings]
        largest = max(map(sorted, groups), key=len)
        is_majority = len(largest) > max(1, len(readings) / 2)
        calmest = max(readings, key=lambda each: each.even_s)
        if is_majority:
            self._set(largest[len(largest) // 2])
        elif calmest is not own:
            self._set(calmest.agreed_s)
        elif own.even_s >= SETTLED_S:
            self._set(own.machine_s)
        self.is_confirmed = is_majority
        if is_majority or calmest.even_s >= SETTLED_S:
            self._doubt_s = None

    def confirm(self, leader: Reading) -> bool:
        """Return whether the leader's reading settles the comparison, so that no other node need be asked."""
        if is_settled := leader.is_confirmed and not self.error_s and _agree(leader.agreed_s, self.now_s()):
            self.is_confirmed = True
        return is_settled

    def follow_machine(self) -> None:
        """Take the machine's time, because a time service has just set it for the first time."""
        self._held_s = self._doubt_s = None

    def _set(self, time_s: float) -> None:
        base_s = time_s - self._steady_s()
        if self._held_s is not None or not _agree(time_s, self._machine_s()):
            self._hold(base_s)

    def _hold(self, base_s: float) -> None:
        # With half of the tolerance, a clock that drifts along the limit does not change sides all the time.
        is_right = self._seen_s is None or abs(base_s - self._seen_s) <= TOLERANCE_S / 2
        self._held_s = None if is_right else base_s


def _agree(one_s: float, other_s: float) -> bool:
    return abs(one_s - other_s) <= TOLERANCE_S


CLOCK = Clock()
"""The clock of this process, which runs one daemon at most."""


def now_s() -> float:
    """Return the time by which to decide, in Unix seconds."""
    return CLOCK.now_s()


def expiry_s(time_s: float) -> float:
    """Return the time by which to delete old data: the current time `time_s`, unless the clock is doubted."""
    return CLOCK.limit_s(time_s)
