"""Network coordinates, which estimate the round-trip time between any two members from few measurements.

This is Vivaldi (Dabek, Cox, Kaashoek, Morris, SIGCOMM 2004) as in Serf's `coordinate`. Members are points in a
Euclidean space, with springs between them whose rest length is the measured round trip. With every ack a member moves
a little along the spring: more if its own position is uncertain and the other's is certain. The *height* is the round
trip from a member to the core of the network, which is part of every path. The *adjustment* (Ledlie, Gardner, Seltzer,
NSDI 2007) corrects errors that the space cannot express. A weak pull towards the origin prevents drift.
"""

import math
import struct
from collections import deque

import msgspec

from membership.randomness import Randomness

DIMENSIONS = 8
HEIGHT_MIN_S = 10e-6
ERROR_MAX = 1.5
"""Maximum error estimate, used while a member's position is unknown."""
ERROR_GAIN = 0.25
MOVE_GAIN = 0.25
ADJUSTMENT_SAMPLES = 20
MEDIAN_SAMPLES = 3
"""Window size of the median filter on round-trip times, so that one late ack has no effect."""
GRAVITY_RHO = 150.0
"""Scale of the gravity towards the origin, in seconds. The pull is weak within any real network."""
LONGEST_RTT_S = 10.0
ZERO_DISTANCE_S = 1e-6
"""The tuning constants are those of Serf's `coordinate/config.go`."""

_PACKED = struct.Struct(f"<{DIMENSIONS + 3}f")
PACKED_BYTES = _PACKED.size


class Coordinate(msgspec.Struct, frozen=True):
    """A position in the network. All lengths are in seconds; the error has no unit."""

    vector: tuple[float, ...] = (0.0,) * DIMENSIONS
    error: float = ERROR_MAX
    adjustment_s: float = 0.0
    height_s: float = HEIGHT_MIN_S

    def distance_s(self, other: Coordinate) -> float:
        """Return the estimated round-trip time to `other`."""
        raw_s = self.raw_distance_s(other)
        adjusted_s = raw_s + self.adjustment_s + other.adjustment_s
        return adjusted_s if adjusted_s > 0 else raw_s

    def raw_distance_s(self, other: Coordinate) -> float:
        """Return the distance to `other`, without the adjustment terms."""
        return math.dist(self.vector, other.vector) + self.height_s + other.height_s

    def packed(self) -> bytes:
        """Encode the coordinate in 44 bytes. Single precision suffices: acks are only accurate to microseconds."""
        return _PACKED.pack(*self.vector, self.error, self.adjustment_s, self.height_s)

    @staticmethod
    def unpacked(data: bytes) -> Coordinate | None:
        """Decode a coordinate. None if the data is invalid or implausible."""
        if len(data) != PACKED_BYTES:
            return None
        *vector, error, adjustment_s, height_s = _PACKED.unpack(data)
        lengths = (*vector, adjustment_s, height_s)
        if not math.isfinite(sum(lengths)) or max(map(abs, lengths)) > LONGEST_RTT_S:
            return None
        if not (0 <= error <= ERROR_MAX and height_s > 0):
            return None
        return Coordinate(tuple(vector), error, adjustment_s, height_s)


class Coordinates:
    """This member's coordinate, and the latest known one of each other member."""

    def __init__(self, own_name: str, rng: Randomness) -> None:
        self._own_name = own_name
        self._rng = rng
        self.own = Coordinate()
        self._own_packed = self.own.packed()
        self._others: dict[str, Coordinate] = {}
        self._round_trips: dict[str, deque[float]] = {}
        self._residuals: deque[float] = deque(maxlen=ADJUSTMENT_SAMPLES)

    @property
    def own_packed(self) -> bytes:
        """This member's coordinate, encoded for acks."""
        return self._own_packed

    def get(self, name: str) -> Coordinate | None:
        """Return a member's coordinate, or None if it is unknown."""
        return self.own if name == self._own_name else self._others.get(name)

    def known(self) -> dict[str, Coordinate]:
        """Return all known coordinates, including this member's."""
        return {**self._others, self._own_name: self.own}

    def distance_s(self, one: str, other: str) -> float | None:
        """Return the estimated round-trip time between two members, or None if either coordinate is unknown."""
        here, there = self.get(one), self.get(other)
        return None if here is None or there is None else here.distance_s(there)

    def measured(self, name: str, packed: bytes, rtt_s: float) -> None:
        """Update this member's coordinate from an ack sent by `name`. Implausible samples are ignored."""
        there = Coordinate.unpacked(packed)
        if there is None or not 0 <= rtt_s <= LONGEST_RTT_S:
            return
        self._others[name] = there
        round_trips = self._round_trips.setdefault(name, deque(maxlen=MEDIAN_SAMPLES))
        round_trips.append(rtt_s)
        usual_s = max(ZERO_DISTANCE_S, sorted(round_trips)[len(round_trips) // 2])
        self._update_vivaldi(there, usual_s)
        self._update_adjustment(there, usual_s)
        self._pull_towards_origin()
        packed = self.own.packed()
        if Coordinate.unpacked(packed) is None:
            # The result is implausible, and others would ignore it. Start again at the origin.
            self.own = Coordinate()
            packed = self.own.packed()
        self._own_packed = packed

    def forget(self, name: str) -> None:
        """Drop the coordinate and samples of a departed member."""
        self._others.pop(name, None)
        self._round_trips.pop(name, None)

    def _update_vivaldi(self, there: Coordinate, rtt_s: float) -> None:
        """Apply one Vivaldi update step (figure 3 of the paper)."""
        distance_s = self.own.raw_distance_s(there)
        wrongness = abs(distance_s - rtt_s) / rtt_s
        weight = self.own.error / max(self.own.error + there.error, ZERO_DISTANCE_S)
        gain = ERROR_GAIN * weight
        error = min(ERROR_MAX, wrongness * gain + self.own.error * (1 - gain))
        self.own = msgspec.structs.replace(self.own, error=error)
        self._apply_force(there, MOVE_GAIN * weight * (rtt_s - distance_s))

    def _update_adjustment(self, there: Coordinate, rtt_s: float) -> None:
        self._residuals.append(rtt_s - self.own.raw_distance_s(there))
        adjustment_s = sum(self._residuals) / (2 * ADJUSTMENT_SAMPLES)
        self.own = msgspec.structs.replace(self.own, adjustment_s=adjustment_s)

    def _pull_towards_origin(self) -> None:
        origin = Coordinate()
        distance_s = origin.raw_distance_s(self.own)
        self._apply_force(origin, -((distance_s / GRAVITY_RHO) ** 2))

    def _apply_force(self, there: Coordinate, force_s: float) -> None:
        """Move away from `there`, or towards it if the force is negative."""
        apart = [mine - theirs for mine, theirs in zip(self.own.vector, there.vector, strict=True)]
        length_s = math.hypot(*apart)
        height_s = self.own.height_s
        if length_s > ZERO_DISTANCE_S:
            unit = [component / length_s for component in apart]
            height_s = max(HEIGHT_MIN_S, (height_s + there.height_s) * force_s / length_s + height_s)
        else:
            # Two members at the same position move apart in a random direction.
            apart = [self._rng.random() - 0.5 for _ in range(DIMENSIONS)]
            length = math.hypot(*apart) or 1.0
            unit = [component / length for component in apart]
        vector = tuple(mine + force_s * part for mine, part in zip(self.own.vector, unit, strict=True))
        self.own = msgspec.structs.replace(self.own, vector=vector, height_s=height_s)
