"""Choose which WAL archive history a point-in-time restore uses when the user names none. Does no I/O.

A *history* is the archived base backups and WAL of one continuous life of a database's data. A backup target holds
several histories after restores and upgrades, or when other clusters have used it. The history that ends last is often
the wrong one: after data loss, a new server starts with an empty database and archives it like any other.

A *lineage* is the set of histories that descend from one `initdb` through restores and upgrades.
"""

from collections.abc import Iterable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.namespace_ownership import Provenance
from runtime.databases.wal_catalog import BaseFacts, History
from runtime.databases.wal_positions import Timeline

PLACEHOLDER_MAX_AGE_S = 86400.0
"""How long a new database is assumed to be an empty placeholder for data that is yet to be restored."""
TIME_TOLERANCE_S = 60.0
"""The tolerance when comparing the end times of two archives of the same data, or the clocks of two clusters."""


class RestorableSpan(Struct, frozen=True, kw_only=True):
    """The time range, in Unix seconds, covered by one chain (a base backup and its WAL) of a backup schedule.

    Attributes:
        is_present: whether the chain belongs to the volume's current data; see `TimeRange`.
        is_locked: whether the schedule's passphrase fails to decrypt the chain.
        first_forks, last_forks: the PostgreSQL timelines that lead to the start and to the end of the chain.
        facts: the metadata of the history's newest base backup; None if it cannot be read.
        provenance: identifies the history's owner; None if the namespace never had another one.
        intact_from_s: the first time that needs no recovery point that is recorded as damaged; None if all times do.
            A restore still tries those points, because the damage may be in another volume.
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
    provenance: Provenance | None = None
    intact_from_s: int | None = 0

    def trim_damaged(self) -> RestorableSpan | None:
        """Return the part of the span that intact recovery points can restore, or None if there is none."""
        return None if self.intact_from_s is None else replace(self, first_s=max(self.first_s, self.intact_from_s))


class HistoryChoice(Struct, frozen=True):
    """The history chosen for a restore.

    Attributes:
        doubt: why the user may have meant another history; "" if the choice is unambiguous.
        passed_over: the id of the current history, if it was skipped as an empty placeholder.
    """

    history: str
    doubt: str = ""
    passed_over: str = ""


class _HistorySummary:
    """A summary of one history, merged from its spans in all backup schedules."""

    def __init__(self, spans: Sequence[RestorableSpan]) -> None:
        first, last = min(spans, key=lambda each: each.first_s), max(spans, key=lambda each: each.last_s)
        facts = last.facts or next((each.facts for each in spans if each.facts), None)
        self.id, self.system = first.history.id, first.history.system
        self.first_s, self.last_s = first.first_s, last.last_s
        self.first_forks, self.last_forks = first.first_forks, last.last_forks
        self.is_present = any(each.is_present for each in spans)
        self.major, self.size_bytes = (0, None) if facts is None else (facts.major, facts.size_bytes)
        self.writers = {each.history.owner for each in spans} | ({facts.cluster} if facts and facts.cluster else set())


def _extract_initdb_time_s(system: str) -> int:
    """Return the Unix time of an `initdb`, which PostgreSQL puts into the upper half of the system identifier."""
    return int(system) >> 32


def _map_lineages(pasts: Sequence[_HistorySummary]) -> dict[str, str]:
    """Map each PostgreSQL system identifier to the oldest identifier of its lineage.

    An upgrade creates a new identifier.
    """
    roots: dict[str, str] = {}
    for past in sorted(pasts, key=lambda each: each.first_s):
        before = [each for each in pasts if each.first_s < past.first_s and each.writers & past.writers]
        previous = max(before, key=lambda each: each.last_s, default=None)
        is_upgrade = previous is not None and 0 < previous.major < past.major
        roots.setdefault(past.system, roots[previous.system] if previous and is_upgrade else past.system)
    return roots


def choose_history(spans: Iterable[RestorableSpan], *, has_data: bool, now_s: float) -> HistoryChoice | None:
    """Return the history with the newest real (not placeholder) data, or None if there are no spans.

    `has_data` says whether the volume's current data is still accessible, and so needs no recovery.
    """
    by_id: dict[str, list[RestorableSpan]] = {}
    for span in spans:
        by_id.setdefault(span.history.id, []).append(span)
    pasts = [_HistorySummary(each) for each in by_id.values()]
    return _choose_among_summaries(pasts, _map_lineages(pasts), has_data, now_s) if pasts else None


def _choose_among_summaries(
    pasts: Sequence[_HistorySummary], lineages: dict[str, str], has_data: bool, now_s: float
) -> HistoryChoice:
    top = max(pasts, key=lambda each: (each.is_present, each.last_s, each.id))
    created_s = _extract_initdb_time_s(lineages[top.system])
    related = [each for each in pasts if lineages[each.system] == lineages[top.system] and each is not top]
    others = [each for each in pasts if lineages[each.system] != lineages[top.system]]
    is_live = top.is_present and has_data
    if rival := max((each for each in others if each.first_s < created_s), key=lambda each: each.last_s, default=None):
        is_new = now_s - created_s < PLACEHOLDER_MAX_AGE_S
        if is_new and is_live:
            choice = _choose_among_summaries(others, lineages, has_data, now_s)
            return HistoryChoice(choice.history, choice.doubt, passed_over=top.id)
        if is_new or (top.size_bytes is not None and top.size_bytes <= (rival.size_bytes or 0)):
            return HistoryChoice(
                top.id, f"history {top.id} began as an empty database, maybe only to replace {rival.id}"
            )
    if (
        is_live
        and now_s - top.first_s < PLACEHOLDER_MAX_AGE_S
        and (previous := _find_rolled_back_history(top, related))
    ):
        return HistoryChoice(
            top.id, f"history {top.id} began with a backup or a snapshot, and may lack commits of {previous.id}"
        )
    for other in () if top.is_present else related:
        overlap_s = min(top.last_s, other.last_s) - max(top.first_s, other.first_s)
        if overlap_s > TIME_TOLERANCE_S and top.last_s - other.last_s < PLACEHOLDER_MAX_AGE_S:
            return HistoryChoice(
                top.id, f"two servers have written the histories {top.id} and {other.id} at the same time"
            )
    return HistoryChoice(top.id)


def _find_rolled_back_history(top: _HistorySummary, related: Sequence[_HistorySummary]) -> _HistorySummary | None:
    """Return the earlier history that `top` was rolled back from, or None.

    A rollback starts from a backup or snapshot without replaying WAL.

    A restore from the archive starts a new timeline, and undoing a restore returns to the timeline of an earlier
    history. Neither counts as a rollback.
    """
    before = sorted((each for each in related if each.first_s < top.first_s), key=lambda each: each.first_s)
    if not before or (previous := before[-1]).system != top.system:
        return None
    if previous.last_forks == top.first_forks:
        return previous
    is_undo = any((each.system, each.last_forks) == (top.system, top.first_forks) for each in before)
    return previous if not is_undo and previous.last_forks[: len(top.first_forks)] == top.first_forks else None
