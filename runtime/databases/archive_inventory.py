"""Take inventory of a database's WAL archives: which histories and time ranges can be restored.

Each backup schedule has its own archive in its backup target. A *history* is a database's base backups and WAL between
two replacements of its data, such as restores or rollbacks. A *span* is a restorable time range within a history.
"""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

import structlog
import trio
from msgspec.structs import replace

from consensus.encoding.timestamp import format_utc
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.namespace_ownership import LEGACY, Provenance
from consensus.model.sizes_and_durations import format_size
from runtime.databases.history_selection import RestorableSpan
from runtime.databases.wal_archive import OpenArchive, WalArchive
from runtime.databases.wal_archiver import WalArchiver
from runtime.databases.wal_catalog import BaseBackupEntry, BaseFacts, Catalog, History, RestoreChain
from runtime.stores.store import StoreError

log = structlog.get_logger()

_FLUSH_TIMEOUT_S = 60.0
_FACTS_TIMEOUT_S = 10.0
"""The timeout for reading base backup metadata when listing ranges, so that a hung target cannot block the list."""
_MAX_CACHED_FACTS = 1000
_UNKNOWN_OWNER = Provenance(ownership=LEGACY)


@dataclass(frozen=True)
class ScheduleArchive:
    """One backup schedule's WAL archive, with the index of its objects."""

    schedule: str
    archive: WalArchive
    catalog: Catalog


@dataclass
class ArchiveInventory:
    """The inventory of all of a database's WAL archives.

    `sources` and `failures` are keyed by backup schedule. `spans` holds the spans of all sources, oldest first.
    """

    namespace: str
    damaged_points: Collection[str]
    sources: dict[str, ScheduleArchive] = field(default_factory=dict)
    failures: dict[str, str] = field(default_factory=dict)
    spans: list[RestorableSpan] = field(default_factory=list)

    def list_usable_spans(self) -> list[RestorableSpan]:
        """Return the spans that can be decrypted, without the times that need a damaged recovery point."""
        return [intact for each in self.spans if not each.is_locked and (intact := each.trim_damaged())]

    def explain_unusable(self) -> dict[str, str]:
        """For each schedule, describe why `list_usable_spans` omits some or all of its times."""
        omitted = f"times that need a damaged recovery point are omitted; see `hivemind backup ls {self.namespace}`"
        damaged = {each.schedule: omitted for each in self.spans if each.trim_damaged() != each}
        return damaged | self.explain_undecryptable(self.spans) | self.failures

    def explain_undecryptable(self, spans: Iterable[RestorableSpan]) -> dict[str, str]:
        """For each schedule whose passphrase cannot decrypt some of `spans`, describe the problem and the remedy."""
        locked, problems = [each for each in spans if each.is_locked], {}
        for name in sorted({each.schedule for each in locked}):
            times = ", ".join([describe_time_range(each) for each in locked if each.schedule == name][-3:])
            has_one = self.sources[name].archive.is_encrypted
            cause = "that its passphrase cannot decrypt" if has_one else "that is encrypted, and it has no passphrase"
            command = (
                f"hivemind volume backup-schedule update {format_for_command(name, self.namespace)}"
                " --passphrase-file FILE"
            )
            remedy = f"to restore these times, set the passphrase that they were written with: `{command}`"
            problems[name] = f"its target has an archive {cause} ({times}); {remedy}"
        return problems


def format_utc_second(at_s: float) -> str:
    return f"{format_utc(at_s)[:19].replace('T', ' ')} UTC"


def describe_time_range(span: RestorableSpan) -> str:
    return f"{format_utc_second(span.first_s)} to {format_utc_second(span.last_s)}"


def describe_history_origin(span: RestorableSpan) -> str:
    """Describe a span's history for users, including its origin where known."""
    parts, facts = ["the current data"] if span.is_present else [], span.facts
    if facts is not None and facts.cluster:
        parts.append(f"node {facts.node[:64]} of cluster {facts.cluster[:64]}")
    if facts is not None and facts.size_bytes is not None:
        parts.append(format_size(facts.size_bytes))
    return f"history {span.history.id}" + (f" ({', '.join(parts)})" if parts else "")


def format_schedule_problems(problems: Mapping[str, str]) -> list[str]:
    return [f"schedule {strip_namespace(name)}: {problem}" for name, problem in problems.items()]


class ArchiveInspector:
    def __init__(self, open_archive: OpenArchive) -> None:
        self._open_archive = open_archive
        self._facts: dict[BaseBackupEntry, BaseFacts] = {}

    async def take_inventory(
        self,
        volume: str,
        schedules: Sequence[str],
        archivers: Mapping[str, WalArchiver],
        *,
        namespace: str,
        line: str | None,
        is_fresh: bool,
        damaged_points: Collection[str],
        has_earlier_owners: bool = False,
    ) -> ArchiveInventory:
        """Read the archives of `schedules` in parallel and return their inventory.

        `line` is the lineage ID of the volume's current data, which changes with each restore or rollback. With
        `is_fresh`, running archivers first upload the newest commits. Otherwise their cached listings are used, because
        listing a target may take a minute. `damaged_points` has the IDs of the stack's damaged recovery points. With
        `has_earlier_owners`, the spans get their provenance.
        """
        survey = ArchiveInventory(namespace, damaged_points)

        async def read(schedule: str) -> None:
            try:
                source, spans = await self._read_archive_spans(
                    volume, schedule, archivers.get(schedule), line, is_fresh, damaged_points
                )
                if has_earlier_owners:
                    known = await source.archive.read_provenances(source.catalog.histories)
                    spans = [replace(each, provenance=known.get(each.history, _UNKNOWN_OWNER)) for each in spans]
            except StoreError as error:
                survey.failures[schedule] = str(error)
            else:
                survey.sources[schedule] = source
                survey.spans += spans

        async with trio.open_nursery() as nursery:
            for schedule in schedules:
                nursery.start_soon(read, schedule)
        survey.spans.sort(key=lambda each: (each.first_s, each.schedule))
        return survey

    async def _read_archive_spans(
        self,
        volume: str,
        schedule: str,
        archiver: WalArchiver | None,
        line: str | None,
        is_fresh: bool,
        damaged_points: Collection[str],
    ) -> tuple[ScheduleArchive, list[RestorableSpan]]:
        if archiver is not None and is_fresh:
            with trio.move_on_after(_FLUSH_TIMEOUT_S):
                await archiver.flush()
        present, catalog = (archiver and not is_fresh and archiver.history_and_catalog) or (None, None)
        archive = self._open_archive(volume, schedule)
        source, spans = (
            ScheduleArchive(schedule, archive, catalog or await archive.read_catalog()),
            list[RestorableSpan](),
        )
        locked = {each for each in source.catalog.histories if not await archive.can_read(each)}
        deadline_s = math.inf if is_fresh else trio.current_time() + _FACTS_TIMEOUT_S
        for history in source.catalog.histories:
            facts = None if history in locked else await self._read_newest_base_facts(source, history, deadline_s)
            is_present = (history.owner, history.line) == (archive.owner, line)
            found = await trio.to_thread.run_sync(_list_restorable_spans, source, history, damaged_points)
            if found and archiver is not None and history == present and archiver.status.until_s:
                found[-1] = replace(found[-1], last_s=max(found[-1].last_s, math.floor(archiver.status.until_s)))
            spans += [replace(each, facts=facts, is_present=is_present, is_locked=history in locked) for each in found]
        return source, spans

    async def _read_newest_base_facts(
        self, source: ScheduleArchive, history: History, deadline_s: float
    ) -> BaseFacts | None:
        """Return the metadata of the history's newest base backup, or else of the previous one, or None.

        Read errors are only logged here. A restore reports them if it needs that base backup.
        """
        if len(self._facts) > _MAX_CACHED_FACTS:
            self._facts.clear()
        for base in list(await trio.to_thread.run_sync(source.catalog.map_bases_to_backups, history))[:-3:-1]:
            if base not in self._facts:
                with trio.move_on_at(deadline_s):
                    try:
                        self._facts[base] = await source.archive.read_base_facts(base)
                    except StoreError as error:
                        log.info("base_not_described", schedule=source.schedule, reason=str(error))
            if base in self._facts:
                return self._facts[base]
        return None


def _list_restorable_spans(
    source: ScheduleArchive, history: History, damaged_points: Collection[str]
) -> list[RestorableSpan]:
    catalog = source.catalog
    return [
        RestorableSpan(
            schedule=source.schedule,
            history=history,
            first_s=chain.restorable_range_s[0],
            last_s=chain.restorable_range_s[1],
            first_forks=tuple(catalog.list_timeline_ancestry(history, chain.base.timeline)),
            last_forks=tuple(catalog.list_timeline_ancestry(history, chain.end[0])),
            intact_from_s=_find_first_intact_s(catalog, chain, damaged_points),
        )
        for chain in catalog.list_chains(history)
        if chain.until_ms
    ]


def _find_first_intact_s(catalog: Catalog, chain: RestoreChain, damaged_points: Collection[str]) -> int | None:
    """Return the first second of `chain` that an undamaged base backup can restore, or None."""
    if chain.backup not in damaged_points:
        return chain.restorable_range_s[0]
    others = (each for each in catalog.iterate_chains_to(chain.base.history, None) if each.end == chain.end)
    return min((each.restorable_range_s[0] for each in others if each.backup not in damaged_points), default=None)
