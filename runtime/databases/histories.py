"""Chooses the history that a restore takes, if the user names none. Pure.

A target has several histories after restores and upgrades, and when other clusters have used it. The one that ends last
is often the wrong one: after a loss, a new server starts with an empty database, and archives that like any other.

A *lineage* is all histories that come from one `initdb`, through restores and upgrades.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct

from runtime.databases.catalog import BaseFacts, History
from runtime.databases.positions import Timeline

NEW_S = 86400.0
"""For how long new data may be a stand-in for data that is yet to be restored."""
SLACK_S = 60.0
"""By how much the ends of two archives of the same data may differ, as may the clocks of two clusters."""


class Span(Struct, frozen=True, kw_only=True):
    """The Unix seconds of one chain in the target of `schedule`.

    Attributes:
        is_present: as in `TimeRange`.
        is_locked: whether the schedule's passphrase does not open it.
        first_forks, last_forks: the timelines that lead to its beginning, and to its end.
        facts: those of the history's newest base; None if they cannot be read.
    """

    schedule: str
    history: History
    first_s: int
    last_s: int
    is_present: bool = False
    is_locked: bool = False
    first_forks: tuple[Timeline, ...] = ()
    last_forks: tuple[Timeline, ...] = ()
    facts: BaseFacts | None = None


class Choice(Struct, frozen=True):
    """The id of a history.

    Attributes:
        doubt: why another one may be meant; "" if none is.
        passed_over: the id of the present history, if that was taken for a stand-in.
    """

    history: str
    doubt: str = ""
    passed_over: str = ""


class _Past:
    """All spans of one history, in all schedules."""

    def __init__(self, spans: Sequence[Span]) -> None:
        first, last = min(spans, key=lambda each: each.first_s), max(spans, key=lambda each: each.last_s)
        facts = last.facts or next((each.facts for each in spans if each.facts), None)
        self.id, self.system = first.history.id, first.history.system
        self.first_s, self.last_s = first.first_s, last.last_s
        self.first_forks, self.last_forks = first.first_forks, last.last_forks
        self.is_present = any(each.is_present for each in spans)
        self.major, self.size_bytes = (0, None) if facts is None else (facts.major, facts.size_bytes)
        self.writers = {each.history.owner for each in spans} | ({facts.cluster} if facts and facts.cluster else set())


def _read_creation_s(system: str) -> int:
    """Return the Unix time of an `initdb`, which PostgreSQL puts into the upper half of the system identifier."""
    return int(system) >> 32


def _map_lineages(pasts: Sequence[_Past]) -> dict[str, str]:
    """Return for each system the one with which its lineage began. An upgrade makes a new system."""
    roots: dict[str, str] = {}
    for past in sorted(pasts, key=lambda each: each.first_s):
        before = [each for each in pasts if each.first_s < past.first_s and each.writers & past.writers]
        previous = max(before, key=lambda each: each.last_s, default=None)
        is_upgrade = previous is not None and 0 < previous.major < past.major
        roots.setdefault(past.system, roots[previous.system] if previous and is_upgrade else past.system)
    return roots


def choose_history(spans: Iterable[Span], *, has_data: bool, now_s: float) -> Choice | None:
    """Return the history with the newest real data; None without spans.

    `has_data`: whether the volume's present data is within reach, so that nobody needs to recover that.
    """
    by_id: dict[str, list[Span]] = {}
    for span in spans:
        by_id.setdefault(span.history.id, []).append(span)
    pasts = [_Past(each) for each in by_id.values()]
    return _choose(pasts, _map_lineages(pasts), has_data, now_s) if pasts else None


def _choose(pasts: Sequence[_Past], lineages: dict[str, str], has_data: bool, now_s: float) -> Choice:
    top = max(pasts, key=lambda each: (each.is_present, each.last_s, each.id))
    created_s = _read_creation_s(lineages[top.system])
    related = [each for each in pasts if lineages[each.system] == lineages[top.system] and each is not top]
    others = [each for each in pasts if lineages[each.system] != lineages[top.system]]
    is_live = top.is_present and has_data
    if rival := max((each for each in others if each.first_s < created_s), key=lambda each: each.last_s, default=None):
        is_new = now_s - created_s < NEW_S
        if is_new and is_live:
            choice = _choose(others, lineages, has_data, now_s)
            return Choice(choice.history, choice.doubt, passed_over=top.id)
        if is_new or (top.size_bytes is not None and top.size_bytes <= (rival.size_bytes or 0)):
            return Choice(top.id, f"history {top.id} began as an empty database, maybe only to replace {rival.id}")
    if is_live and now_s - top.first_s < NEW_S and (previous := _find_rewound(top, related)):
        return Choice(
            top.id, f"history {top.id} began with a backup or a snapshot, and may lack commits of {previous.id}"
        )
    for other in () if top.is_present else related:
        overlap_s = min(top.last_s, other.last_s) - max(top.first_s, other.first_s)
        if overlap_s > SLACK_S and top.last_s - other.last_s < NEW_S:
            return Choice(top.id, f"two servers have written the histories {top.id} and {other.id} at the same time")
    return Choice(top.id)


def _find_rewound(top: _Past, related: Sequence[_Past]) -> _Past | None:
    """Return the history before `top`, if `top` began with older files of it and without its WAL.

    A restore from the archive begins a new timeline, and its undo returns to the timeline of an earlier history.
    """
    before = sorted((each for each in related if each.first_s < top.first_s), key=lambda each: each.first_s)
    if not before or (previous := before[-1]).system != top.system:
        return None
    if previous.last_forks == top.first_forks:
        return previous
    is_undo = any((each.system, each.last_forks) == (top.system, top.first_forks) for each in before)
    return previous if not is_undo and previous.last_forks[: len(top.first_forks)] == top.first_forks else None
