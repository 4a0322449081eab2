"""Cluster time. Follows the system clock, except after an unconfirmed jump or while other nodes disagree.

A wrong system clock must not expire certificates or delete data. While the system clock is not followed, cluster time
continues on the monotonic clock. `hivemind.cluster.clock_watch` compares the nodes' clocks.

All code that prunes, expires, signs or timestamps uses `now_s`. Until a daemon calls `CLOCK.start`, that is simply the
system clock, as in the CLI and in tests. Code that deletes data by age uses `expiry_s` instead, and adds the delay from
`get_steps` to the retention period.
"""

import os
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from msgspec import Struct

from consensus.clock_steps import NO_STEPS, TOLERANCE_S, ClockJumps, PeriodBetweenJumps

SETTLED_S = 300.0
"""After a jump, the system clock is followed once it has run steadily for this long. Shorter errors have no effect."""
LEAP_S = 1800.0
"""If a daemon starts more than this long after the last recorded time, it distrusts its clock until confirmed."""
UNTRUSTED_CLOCK_POLL_S = 10.0
"""Poll interval for tasks that wait for the clock to become trusted."""


class ClockReading(Struct, frozen=True):
    """One node's clock values at one moment, in Unix seconds.

    Other versions read this struct, so fields may only be added.

    Attributes:
        machine_s, agreed_s: the system time, and the cluster time that the daemon uses.
        even_s: how long the system clock has run without a jump, at most since the daemon started.
        is_confirmed: whether a majority of the nodes agrees with `agreed_s`.
        has_jumped: whether the system clock has jumped and no majority has confirmed it since. Assumed true for older
            versions, which do not report it.
        is_rejected: whether other nodes have overruled the system clock since its last jump.
        periods: the known jumps of cluster time, relative to `agreed_s`.
    """

    machine_s: float
    agreed_s: float
    even_s: float
    is_confirmed: bool
    has_jumped: bool = True
    is_rejected: bool = False
    periods: tuple[PeriodBetweenJumps, ...] = ()

    @property
    def follows_system_clock(self) -> bool:
        """Whether the daemon is following its system clock."""
        return _times_agree(self.machine_s, self.agreed_s)

    @property
    def has_no_recent_jump(self) -> bool:
        """Whether the system clock has had no recent jump."""
        return self.even_s >= SETTLED_S or (self.follows_system_clock and not self.has_jumped)


class StoredClockState(Struct, frozen=True):
    """The state of a `Clock` that is stored across restarts.

    Attributes:
        last_s: the last cluster time, in Unix seconds.
        rejected_s: how far the system clock is ahead, if other nodes have overruled it.
    """

    last_s: float
    rejected_s: float = 0.0
    steps: ClockJumps = NO_STEPS


def monotonic_s() -> float:
    """Return monotonic time in seconds, including time spent suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def read_system_time_s() -> float:
    return time.time()


class Clock:
    """Provides cluster time: follows the system clock while it is right, and the monotonic clock while it is not.

    Attributes:
        is_confirmed: whether a majority of the nodes agrees with this clock.
    """

    def __init__(
        self, machine_s: Callable[[], float] = read_system_time_s, steady_s: Callable[[], float] = monotonic_s
    ) -> None:
        self.is_confirmed = False
        self._machine_s = machine_s
        self._steady_s = steady_s
        self._held_s: float | None = None
        """The offset of cluster time from the monotonic clock while the system clock is wrong, and otherwise None."""
        self._seen_s: float | None = None
        """The offset of the system clock from the monotonic clock at the last check. None before `start`."""
        self._even_since_s = 0.0
        self._earliest_s = 0.0
        self._doubt_s: float | None = None
        """The offset of the last recorded time from the monotonic clock, while the time at startup is distrusted."""
        self._is_continuous = False
        self._has_jumped = False
        self._is_rejected = False
        self._steps = NO_STEPS
        self._unverified: StoredClockState | None = None
        """The record from the previous daemon, for as long as the time elapsed since then is unknown."""
        self._is_new = False
        """Whether this node has no stored record and has not compared its clock yet."""
        self._lock = threading.RLock()

    def start(self, earliest_s: float = 0.0, record: StoredClockState | None = None) -> None:
        """Start watching the system clock for jumps.

        `earliest_s` is the Unix time at which the node's certificate becomes valid. A node with an earlier time accepts
        no peers, and so cannot learn the right time. A jump past `earliest_s` is therefore accepted as a correction.

        `record` comes from the previous daemon. If the system clock is earlier than the record, cluster time continues
        from the record, as after a jump. If it is much later, the difference is recorded as a jump, unless another node
        was running in the meantime.
        """
        self._earliest_s = earliest_s
        self._even_since_s = self._steady_s()
        self._seen_s, self._held_s, self.is_confirmed = self._machine_s() - self._even_since_s, None, False
        self._doubt_s, self._is_continuous = None, False
        self._has_jumped = self._is_rejected = False
        self._steps, self._unverified, self._is_new = NO_STEPS, None, record is None
        if record is None:
            return
        recorded_s, base_s = record.last_s - self._even_since_s, self._seen_s
        # A clock that is still as wrong as it was stays overruled.
        fitting = [each for each in (base_s - record.rejected_s, base_s) if -TOLERANCE_S <= each - recorded_s <= LEAP_S]
        self._steps, self._is_continuous = record.steps, bool(fitting)
        self._is_rejected = bool(record.rejected_s) and fitting != [base_s]
        base_s = fitting[0] if fitting else max(recorded_s, base_s)
        self._held_s = None if base_s == self._seen_s else base_s
        if not fitting:
            self._doubt_s, self._has_jumped, self._unverified = recorded_s, True, record
            if base_s > recorded_s:
                # The previous daemon may have been running for a while after its last record.
                self._steps = record.steps.add(record.last_s + LEAP_S / 2, base_s - recorded_s, self.now_s())

    def make_record(self) -> StoredClockState:
        """Return the state to store for the next daemon.

        While the clock is distrusted, the record has the latest time that has certainly been reached.
        """
        with self._lock:
            time_s, steps = self.now_s(), self._steps
            certain_s = self.cap_at_trusted_time(time_s)
            if self.has_unconfirmed_jump:
                # The next daemon may count the downtime before this one's start as if it came after this record.
                own = PeriodBetweenJumps(steps.since_s, time_s + SETTLED_S, LEAP_S)
                steps = steps.merge((own,)).add(time_s, certain_s - time_s, certain_s)
            return StoredClockState(certain_s, self.error_s if self._is_rejected else 0.0, steps)

    def stop(self) -> None:
        """Stop watching for jumps, and return to the plain system clock."""
        self._seen_s = self._held_s = None
        self._steps = NO_STEPS

    def now_s(self) -> float:
        """Return cluster time in Unix seconds. Thread-safe."""
        with self._lock:
            if (seen_s := self._seen_s) is None:
                return self._machine_s()
            before_s, machine_s, steady_s = self._steady_s(), self._machine_s(), self._steady_s()
            # Skip the check if the process was paused between the readings, which would look like a jump.
            if steady_s - before_s < TOLERANCE_S / 10:
                base_s = self._seen_s = machine_s - steady_s
                if abs(base_s - seen_s) > TOLERANCE_S:
                    self._handle_jump(seen_s if self._held_s is None else self._held_s, base_s, steady_s)
            return machine_s if self._held_s is None else self._held_s + steady_s

    def _handle_jump(self, former_s: float, base_s: float, steady_s: float) -> None:
        """Keep the previous time after a jump, unless the jump is a correction.

        `former_s` and `base_s` are offsets from the monotonic clock.
        """
        self._even_since_s, self._held_s, self._is_rejected = steady_s, former_s, False
        is_correction = not self.is_confirmed and former_s < self._earliest_s - steady_s <= base_s
        # After a jump at startup, a jump back towards the recorded time is the correction.
        doubt_s = self._doubt_s
        is_return = doubt_s is not None and doubt_s - TOLERANCE_S <= base_s < max(former_s, doubt_s + LEAP_S)
        self._set_monotonic_offset(base_s if is_correction or is_return else former_s)
        self._has_jumped = self._held_s is not None or doubt_s is not None

    @property
    def steps(self) -> ClockJumps:
        """The known jumps of cluster time."""
        return self._steps

    @property
    def error_s(self) -> float:
        """How many seconds the system clock is ahead of cluster time, or 0 while it is followed."""
        self.now_s()
        return 0.0 if self._held_s is None or self._seen_s is None else self._seen_s - self._held_s

    @property
    def can_sign_certificates(self) -> bool:
        """Whether the time is reliable enough to sign a node certificate. Peers reject one with wrong dates."""
        return self._seen_s is None or self.is_confirmed or self.read().even_s >= SETTLED_S

    @property
    def has_unconfirmed_jump(self) -> bool:
        """Whether the clock has jumped since the previous daemon ran, and the new time is still unconfirmed."""
        return self._doubt_s is not None and self._seen_s is not None

    @property
    def is_trusted(self) -> bool:
        """Whether the time is reliable enough to correct stored timestamps."""
        return self.is_confirmed or (not self.error_s and (self._is_continuous or self.can_sign_certificates))

    def cap_at_trusted_time(self, time_s: float) -> float:
        """Cap `time_s` at the current time or, while the clock is distrusted, at the time certainly reached."""
        if self._seen_s is None:
            return time_s
        doubt_s = self._doubt_s
        return min(time_s, self.now_s(), time_s if doubt_s is None else doubt_s + self._steady_s())

    def read(self) -> ClockReading:
        with self._lock:
            agreed_s, even_s = self.now_s(), self._steady_s() - self._even_since_s
            periods = self._steps.periods
            return ClockReading(
                self._machine_s(), agreed_s, even_s, self.is_confirmed, self._has_jumped, self._is_rejected, periods
            )

    def compare(self, others: Sequence[ClockReading], absent: int = 0) -> None:
        """Adopt the majority's time or, if there is no majority, the time of the node with the most credible clock.

        `others` are the readings of the nodes that responded, adjusted to now. `absent` is the number of nodes that did
        not respond.
        """
        with self._lock:
            own = self.read()
            best = max((own, *others), key=_rank_credibility)
            majority_s = _find_majority_s([own, *others], absent)
            if majority_s is not None:
                self._set_cluster_time(majority_s)
                self._is_rejected = self._has_jumped = self._held_s is not None
            elif best is not own:
                self._set_cluster_time(best.agreed_s)
                self._is_rejected = self._held_s is not None and (own.is_rejected or best.follows_system_clock)
            # The nodes that have overruled this clock may only be restarting.
            elif own.even_s >= SETTLED_S and not (own.is_rejected and absent):
                self._set_cluster_time(own.machine_s)
                self._is_rejected = False
                self._has_jumped = own.has_jumped and bool(absent)
            self.is_confirmed = majority_s is not None
            self._merge_peer_jumps(others)
            if self.is_confirmed or best.even_s >= SETTLED_S:
                self._doubt_s = self._unverified = None

    def confirm_with_leader(self, leader: ClockReading) -> bool:
        """Return whether the leader's reading confirms this clock, so that no other node needs to be asked."""
        with self._lock:
            if is_settled := leader.is_confirmed and not self.error_s and _times_agree(leader.agreed_s, self.now_s()):
                self.is_confirmed = True
                self._merge_peer_jumps([leader])
            return is_settled

    def adopt_system_time(self) -> None:
        """Adopt the system time, because a time service has just synchronised it for the first time."""
        with self._lock:
            self._set_cluster_time(self.read().machine_s)
            self._doubt_s, self._is_rejected = None, False

    def _merge_peer_jumps(self, others: Sequence[ClockReading]) -> None:
        """Merge in the jumps that other nodes know of, and drop those that were merely this node's downtime."""
        time_s, record = self.now_s(), self._unverified
        agreeing = [each for each in others if _times_agree(each.agreed_s, time_s)]
        if self._is_new:
            self._steps, self._is_new = NO_STEPS if agreeing else self._steps, False
        elif record is not None and any(0 <= time_s - record.last_s <= each.even_s for each in agreeing):
            self._steps, self._unverified = record.steps, None
        for each in agreeing:
            self._steps = self._steps.merge(each.periods)

    def _set_cluster_time(self, time_s: float) -> None:
        base_s = time_s - self._steady_s()
        if self._held_s is not None or not _times_agree(time_s, self._machine_s()):
            self._set_monotonic_offset(base_s)

    def _set_monotonic_offset(self, base_s: float) -> None:
        """Set cluster time to the monotonic clock plus `base_s`, and record the jump."""
        if self._seen_s is None:
            return
        former_s, steady_s = self._seen_s if self._held_s is None else self._held_s, self._steady_s()
        if not _times_agree(base_s, former_s):
            self._steps = self._steps.add(former_s + steady_s, base_s - former_s, base_s + steady_s)
        # Use half the tolerance as hysteresis, so that a clock that drifts near the limit does not flap.
        self._held_s = None if abs(base_s - self._seen_s) <= TOLERANCE_S / 2 else base_s


def _rank_credibility(reading: ClockReading) -> tuple[bool, bool, float, float]:
    """Return a clock's credibility as a sort key. `even_s` only breaks ties, because a restart resets it."""
    return (
        not reading.is_rejected,
        reading.follows_system_clock and not reading.has_jumped,
        reading.even_s,
        reading.agreed_s,
    )


def _find_majority_s(readings: Sequence[ClockReading], absent: int) -> float | None:
    """Return the system time that most nodes agree on, or None if there is no credible majority yet."""
    group = max(
        ([each for each in readings if _times_agree(each.machine_s, one.machine_s)] for one in readings), key=len
    )
    # Overruled clocks do not become the majority because other nodes are down.
    count = len(readings) + (absent if all(each.is_rejected for each in group) else 0)
    if len(group) <= max(1, count / 2):
        return None
    # Machines share a time server, so a jump of all is no more credible than a jump of one.
    if not any(each.has_no_recent_jump for each in group) and not all(each.follows_system_clock for each in group):
        return None
    return sorted(each.machine_s for each in group)[len(group) // 2]


def _times_agree(one_s: float, other_s: float) -> bool:
    return abs(one_s - other_s) <= TOLERANCE_S


CLOCK = Clock()
"""This process's cluster clock. A process runs at most one daemon."""


def now_s() -> float:
    """Return cluster time, in Unix seconds."""
    return CLOCK.now_s()


def expiry_s(time_s: float) -> float:
    """Return the time to use for deleting old data: `time_s`, or an earlier time while the clock is distrusted."""
    return CLOCK.cap_at_trusted_time(time_s)


def get_steps() -> ClockJumps:
    """Return the known jumps of cluster time, which do not count towards the age of data."""
    return CLOCK.steps


def touch(path: Path) -> None:
    """Set a file's modification time to cluster time, for files that are deleted by age. Raises OSError."""
    time_s = now_s()
    os.utime(path, (time_s, time_s))
