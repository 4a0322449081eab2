"""The record of a simulation, and figures from it."""

import math
from collections.abc import Collection, Sequence

import msgspec

from membership.member import MemberState
from membership.messages import UserEvent


class StateObservation(msgspec.Struct, frozen=True):
    """One member's belief about another changed, at a time."""

    at_s: float
    observer: str
    subject: str
    state: MemberState


class EventObservation(msgspec.Struct, frozen=True):
    """One member received a user event, at a time."""

    at_s: float
    observer: str
    event: UserEvent


class Detection(msgspec.Struct, frozen=True):
    """How the members learned of a death. Times are in seconds after it."""

    suspected_s: float
    """The first suspicion anywhere."""
    first_s: float
    """When the first member believed the subject dead."""
    full_s: float
    """When the last member did."""


class FalsePositives(msgspec.Struct, frozen=True):
    """False deaths: members that ran without a pause, but that others believed dead. Each believing member counts."""

    everywhere: int
    healthy: int
    """The number at members that were not paused themselves."""


class Recorder:
    """All recorded changes and events."""

    def __init__(self) -> None:
        self.sightings: list[StateObservation] = []
        self.events: list[EventObservation] = []
        self.deaths_seen = 0

    def saw(self, sighting: StateObservation) -> None:
        """Add a change."""
        self.sightings.append(sighting)
        self.deaths_seen += sighting.state is MemberState.DEAD

    def detection(self, subject: str, since_s: float) -> Detection:
        """The detection of a member's death, which all others must have noticed."""
        of_subject = [s for s in self.sightings if s.subject == subject and s.at_s >= since_s]
        suspected = [s.at_s - since_s for s in of_subject if s.state is MemberState.SUSPECT]
        dead = [s.at_s - since_s for s in of_subject if s.state is MemberState.DEAD]
        return Detection(min(suspected), min(dead), max(dead))

    def false_positives(self, *, ill: Collection[str], down: Collection[str] = ()) -> FalsePositives:
        """The false deaths so far."""
        false = [
            s for s in self.sightings if s.state is MemberState.DEAD and s.subject not in ill and s.subject not in down
        ]
        return FalsePositives(len(false), sum(s.observer not in ill for s in false))


def percentile(values: Sequence[float], share: float) -> float:
    """The quantile by linear interpolation between the nearest ranks. NaN without values."""
    if not values:
        return math.nan
    ordered = sorted(values)
    place = share * (len(ordered) - 1)
    below = math.floor(place)
    above = min(below + 1, len(ordered) - 1)
    return ordered[below] + (ordered[above] - ordered[below]) * (place - below)


def spread(values: Sequence[float], unit: str = "s") -> str:
    """`p50 1.00 s, p99 2.00 s, max 2.00 s`."""
    shares = (("p50", 0.5), ("p99", 0.99), ("max", 1.0))
    return ", ".join(f"{word} {percentile(values, share):.2f} {unit}" for word, share in shares)
