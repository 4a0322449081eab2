"""Faults of the product that histories find, and how to tell each from a new fault.

Each example is a strict expected failure. When you fix a fault, move its examples to `REGRESSIONS` in
`test_histories.py`, and delete it here, so that random histories report it if it returns.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from tests.sim.cluster.histories.record import Record, Violation


@dataclass(frozen=True)
class KnownFault:
    """A violation is this fault if it breaks one of `invariants`, and `matches` finds the cause in its history."""

    name: str
    cause: str
    invariants: Sequence[str]
    matches: Callable[[Record, Violation], bool]
    examples: Sequence[str]


KNOWN_FAULTS: list[KnownFault] = []
_Matcher = Callable[[Record, Violation], bool]


def find_known_fault(record: Record) -> KnownFault | None:
    violation = record.violation
    assert violation is not None
    candidates = (each for each in KNOWN_FAULTS if violation.invariant in each.invariants)
    return next((each for each in candidates if each.matches(record, violation)), None)


def _known(name: str, invariants: Sequence[str], *examples: str) -> Callable[[_Matcher], _Matcher]:
    """The docstring of the decorated function is the cause."""

    def register(matches: _Matcher) -> _Matcher:
        KNOWN_FAULTS.append(KnownFault(name, matches.__doc__ or "", invariants, matches, examples))
        return matches

    return register


@_known(
    "renamed-dependency",
    ["site-recovers"],
    "3 copies seed=20035; drain leader; wait 3; power-off data; deploy slow-migration rename-db; until finishing",
)
def _renames_dependency(record: Record, violation: Violation) -> bool:
    """A replica that is lost while a deploy renames its database returns only after that deploy's migration."""
    renames = any("rename-db" in each.step and each.ended_s >= violation.at_s for each in record.operations)
    return renames and {each.role for each in violation.running} == {"db", "migrate"}
