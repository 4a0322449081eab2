"""A linearizability checker for the history of one object.

A history is linearizable if each operation can be given an instant between its request and its response, such that a
sequential model returns the observed results in that order. The search is that of Wing and Gong ("Testing and verifying
concurrent objects", 1993) with Lowe's cache of visited configurations ("Testing for linearizability", 2017).

A completed operation that has no effect in one state must have none in any later state. That holds if written values
are unique, or if writes return a growing version.
"""

import math
from collections.abc import Hashable, Iterable
from typing import Protocol


class Step[S: Hashable](Protocol):
    """An operation with its result. If the result is unknown, `ended_s` is infinite: it applies once or never."""

    @property
    def began_s(self) -> float: ...

    @property
    def ended_s(self) -> float: ...

    def apply(self, state: S) -> Iterable[S]:
        """Yield the model's next state, or nothing if the observed result is impossible in `state`."""


def find_violation[S: Hashable](history: Iterable[Step[S]], initial: S) -> Step[S] | None:
    """Return the operation whose response is the first that no order explains; None for a linearizable history."""
    steps = sorted(history, key=lambda step: (math.isinf(step.ended_s), step.began_s))
    known = sum(not math.isinf(step.ended_s) for step in steps)
    furthest: Step[S] | None = None
    seen: set[tuple[int, S]] = set()
    # Each entry has the bit set of the applied steps, the state, and a lower bound for the first step not applied.
    stack = [(0, initial, 0)]
    while stack:
        done, state, first = stack.pop()
        if (done, state) in seen:
            continue
        seen.add((done, state))
        while done >> first & 1:
            first += 1
        if first >= known:
            return None
        # An operation that begins after another one has ended cannot precede it.
        due, candidates = steps[first], []
        for indexes in (range(first, known), range(known, len(steps))):
            for index in indexes:
                if steps[index].began_s > due.ended_s:
                    break
                if not done >> index & 1:
                    candidates.append(index)
                    due = min(due, steps[index], key=lambda step: step.ended_s)
        if furthest is None or due.ended_s > furthest.ended_s:
            furthest = due
        moves = [(index, after) for index in candidates for after in steps[index].apply(state)]
        # Steps without an effect commute, so one order suffices. An optional one need not be applied at all.
        neutral = [(index, after) for index, after in moves if after == state and index < known]
        chosen = neutral[:1] or [(index, after) for index, after in moves if after != state]
        stack.extend((done | 1 << index, after, first) for index, after in reversed(chosen))
    return furthest


def describe_violation[S: Hashable](history: Iterable[Step[S]], violation: Step[S]) -> str:
    """Return `violation`, the operations that overlap it, and the last ones before it, each on a line."""
    steps = sorted((step for step in history if step.began_s <= violation.ended_s), key=lambda step: step.ended_s)
    earlier = sum(step.ended_s < violation.began_s for step in steps)
    lines = (f"  [{step.began_s:.3f}, {step.ended_s:.3f}] {step}" for step in steps[max(0, earlier - 5) :])
    return "\n".join([f"no order explains: {violation}", *lines])
