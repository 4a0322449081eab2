"""Replay archived WAL on a database restored from a recovery point (a backup of a whole stack).

This brings the database up to its last archived commit. The functions raise StoreError and VolumeError.
"""

import math
from dataclasses import dataclass

import trio

from consensus.model.app_spec import AppSpec
from consensus.model.backup_policy import POLICY_ARCHIVE
from consensus.model.recovery_point import RecoveryPoint, VolumeEntry
from runtime.backups.repository.repository import Repository
from runtime.backups.repository.wal_base_backups import describe_missing_archive
from runtime.backups.repository_archive import RepositoryArchive
from runtime.databases.archive_inventory import ScheduleArchive, format_utc_second
from runtime.databases.history_selection import TIME_TOLERANCE_S
from runtime.databases.restore import AttemptFailed, fetch_wal, replay_wal_on_copy
from runtime.databases.wal_archive import ObjectDamaged
from runtime.databases.wal_catalog import BaseBackupEntry, Catalog, Chunk, Entry, RestoreChain, WalGap
from runtime.databases.workbench import Workbench
from runtime.stores.store import StoreError
from runtime.volumes.results import DatabaseFailed


@dataclass(frozen=True)
class WalReplayPlan:
    """A plan to replay the WAL that was archived after the recovery point `point`.

    Replay starts from the recovery point `chain.backup`, because not every recovery point is a base backup.
    """

    point: RecoveryPoint
    source: ScheduleArchive
    chain: RestoreChain


async def plan_replay(
    repository: Repository, point: RecoveryPoint, entry: VolumeEntry, *, salvages: bool = False
) -> tuple[WalReplayPlan | None, list[str]]:
    """Plan the WAL replay for one volume of a recovery point, and return the plan with any warnings.

    The plan is None if the archive has nothing newer than the recovery point. With `salvages`, the WAL is read first,
    and the plan ends before any damaged object.
    """
    listed_s = await _find_listed_until_s(repository, point, entry)
    archive = RepositoryArchive(repository, point.name, entry.name, [point.incarnation])
    source = ScheduleArchive(POLICY_ARCHIVE, archive, await archive.read_catalog())
    chain, newest_s = await trio.to_thread.run_sync(_find_chain, source.catalog, entry.line)
    damage, intact = list[str](), set[Entry]()
    while salvages and chain is not None and (found := await _find_damage(archive, chain, intact)):
        source.catalog.discard(found[0])
        source.catalog.damaged.add(found[0])
        damage.append(f"volume {entry.name}: {found[1]}")
        chain, _ = await trio.to_thread.run_sync(_find_chain, source.catalog, entry.line)
    until_s = max(point.at_s, 0.0 if chain is None else chain.until_ms / 1000)
    if listed_s > max(newest_s, until_s):
        damage.append(
            f"volume {entry.name}: commits were archived up to {format_utc_second(listed_s)}, but the repository lacks"
            f" those after {format_utc_second(max(newest_s, until_s))}"
        )
    gap = (
        f"volume {entry.name}: the archive has commits up to {format_utc_second(newest_s)}, but only those up to"
        f" {format_utc_second(until_s)} follow this recovery point without a gap"
    )
    replay = WalReplayPlan(point, source, chain) if chain is not None and until_s > point.at_s else None
    # The tolerance is for other histories. In the volume's own, even a short gap loses commits.
    gaps = await trio.to_thread.run_sync(_list_gaps, source.catalog, entry.line)
    is_cut = any(each.is_final and each.until_ms / 1000 > until_s for each in gaps)
    if is_cut or newest_s > until_s + TIME_TOLERANCE_S:
        return replay, [*damage, gap]
    return replay, damage + ([] if source.catalog.histories else [describe_missing_archive(point, entry.name)])


async def _find_listed_until_s(repository: Repository, point: RecoveryPoint, entry: VolumeEntry) -> float:
    """Return the time of the data's last archived commit in the inventory, which shows the loss of the newest WAL."""
    inventory = (await repository.open_inventories(point.incarnation).read_newest()).inventory
    wal, wanted = () if inventory is None else inventory.wal, (point.name, entry.name, entry.line)
    listed = (each for each in wal if (each.stack, each.volume, each.history.line) == wanted)
    return max((each.until_ms for each in listed), default=0) / 1000


async def has_wal_archive(repository: Repository, point: RecoveryPoint, volume: str) -> bool:
    """Return whether the cluster that wrote `point` has archived any WAL of the volume."""
    return bool(await RepositoryArchive(repository, point.name, volume, [point.incarnation]).measure_object_sizes())


async def _find_damage(archive: RepositoryArchive, chain: RestoreChain, intact: set[Entry]) -> tuple[Entry, str] | None:
    """Return the first damaged object of `chain` with its error, or None. `intact` collects the objects read so far."""
    entries: list[Entry] = [chain.base, *chain.list_chunks_until(math.inf)]
    for entry in (each for each in entries if each not in intact):
        try:
            await (archive.read_base_facts(entry) if isinstance(entry, BaseBackupEntry) else archive.read(entry))
        except ObjectDamaged as error:
            return entry, str(error)
        intact.add(entry)
    return None


async def run_replay(
    workbench: Workbench, replay: WalReplayPlan, spec: AppSpec, engine_name: str, command: str
) -> None:
    """Replay the WAL on the volume copy `engine_name`, which must contain the files of the base backup.

    `command` is the command line that repeats this restore, for the advice in errors.
    """
    source, chain = replay.source, replay.chain
    try:
        facts = await source.archive.read_base_facts(chain.base)
        async with workbench.make_work_directory() as work:
            timeline = await fetch_wal(source, chain.list_chunks_until(math.inf), facts.segment_bytes, work / "wal")
            await replay_wal_on_copy(workbench, spec, engine_name, work, chain, facts, timeline)
    except (AttemptFailed, ObjectDamaged) as error:
        problem = (
            f"the archived commits cannot be replayed: {error}; `{command} --point {replay.point.id}` restores the"
            " stack without them"
        )
        if isinstance(error, ObjectDamaged) or error.is_damage:
            problem += ", and repeating the restore with `--salvage` replays those before the damage"
        is_unreachable = isinstance(error, AttemptFailed) and error.chunk is not None and not error.is_damage
        raise (StoreError if is_unreachable else DatabaseFailed)(problem) from error


def _list_gaps(catalog: Catalog, line: str) -> list[WalGap]:
    return [gap for history in catalog.histories if history.line == line for gap in catalog.list_gaps(history)]


def _find_chain(catalog: Catalog, line: str) -> tuple[RestoreChain | None, float]:
    """Return the newest WAL chain of the data lineage `line`, and the time of the newest archived commit."""
    chains = (next(catalog.iterate_chains_to(each, None), None) for each in catalog.histories if each.line == line)
    entries = (entry for history in catalog.histories for entry in catalog.list_entries(history))
    newest_ms = max((each.until_ms for each in entries if isinstance(each, Chunk)), default=0)
    return max(filter(None, chains), key=lambda chain: chain.until_ms, default=None), newest_ms / 1000
