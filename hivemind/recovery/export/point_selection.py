"""List the recovery points in a backup location, and choose the one to export."""

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from itertools import groupby
from pathlib import Path

import trio

from consensus.model.namespace import flatten_reference
from consensus.model.recovery_point import NoSuchPoint, RecoveryPoint, parse_selector_cutoff
from hivemind.recovery.export.exportable_point import ArchiveGap, ExportablePoint, ExportError, PointSummary
from hivemind.recovery.export.stacks import StackRecoveryPoint
from hivemind.recovery.export.unlocking import PassphraseCandidates, translate_read_errors
from hivemind.recovery.export.volumes import DatabaseDumpPoint, FileArchivePoint, read_scheduled_backup
from hivemind.recovery.export.wal import WAL, BaseBackupWithWalPoint
from runtime.backups.clusters.cluster_choice import read_cluster_choice
from runtime.backups.clusters.incarnations import format_time
from runtime.backups.repository.encrypted_store import EncryptedStore
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.manifests import PointListing
from runtime.backups.repository.object_names import make_base_backup_name
from runtime.backups.repository.repository import Repository
from runtime.backups.repository.wal_base_backups import describe_missing_archive
from runtime.databases.wal_catalog import Catalog, Chunk, parse_damage_marker, parse_entry
from runtime.stores.location import DirectoryLocation, Location
from runtime.stores.store import BackupStore, StoreError
from runtime.volumes.archives import encryption
from runtime.volumes.archives.archive import DUMP_MARKS
from runtime.volumes.backups.encrypted_chunks import read_stored
from runtime.volumes.backups.incremental_store import DATA_FOLDER
from runtime.volumes.backups.naming_and_retention import (
    BackupName,
    explain_ambiguous_restore,
    list_backups_with_sizes,
    list_restore_candidates,
    parse_backup_name,
    select_volume_backups,
)

_MAX_SHOWN_NAMES = 10
_MAX_UNIX_TIME_S = 253_402_300_799
"""The Unix time of the last second of the year 9999."""


async def find_points(
    location: Location, passphrase: PassphraseCandidates, name: str | None = None
) -> tuple[list[ExportablePoint], list[str]]:
    """Return the recovery points of `name` (default: all), and errors for folders that cannot be listed.

    For each name, its default recovery point comes first. Raises ExportError.
    """
    try:
        folders = ["", *sorted(filter(None, await location.open().list_folders()))]
    except StoreError as error:
        raise ExportError(str(error)) from error
    points, problems = list[ExportablePoint](), list[str]()
    try:
        if (repository := await passphrase.unlock_repository(location)) is not None:
            listing = await repository.list_points(name)
            points, problems = (
                await _find_points_in_repository(repository, listing, passphrase),
                listing.manifest_errors,
            )
    except StoreError as error:
        problems.append(str(error))
    for folder in folders:
        if name is None or flatten_reference(name) == (folder or location.name):
            try:
                points += await _find_points_in_folder(location, folder, passphrase)
            except StoreError as error:
                problems.append(str(error))
    return points, problems


async def _find_points_in_repository(
    repository: Repository, listing: PointListing, passphrase: PassphraseCandidates
) -> list[ExportablePoint]:
    found: list[ExportablePoint] = []
    choice = await read_cluster_choice(repository, listing.points)
    for stack in sorted({each.name for each in listing.points}):
        points = [each for each in listing.points if each.name == stack]
        meant = choice.filter_points(points)
        damaged = (await repository.list_points(stack)).damaged if listing.damaged else {}
        doubt, meant_ids = _explain_no_default_point(PointListing(meant, damaged)), {each.id for each in meant}
        wal, gaps = dict[str, list[BaseBackupWithWalPoint]](), dict[str, list[ArchiveGap]]()
        for cluster in dict.fromkeys(each.incarnation for each in points):
            own = [each for each in points if each.incarnation == cluster]
            wal[cluster], gaps[cluster] = await _find_stack_wal_points(repository, own, passphrase)
        for point in points:
            found.append(made := StackRecoveryPoint(repository, point))
            made.doubt, made.is_automatic = doubt, point.complete and point.id in meant_ids
            made.describe_alternatives = partial(choice.describe_diverging_clusters, point, points)
            made.warn_of_absent = partial(_warn_of_absent_points, repository, point)
            made.newer_commits = _describe_newer_wal_commits(point, wal[point.incarnation])
            made.wal_gaps = gaps[point.incarnation]
        found += (each for of_cluster in wal.values() for each in of_cluster)
    return found


async def _warn_of_absent_points(repository: Repository, point: RecoveryPoint, until_s: float) -> list[str]:
    """Return warnings about later points without a manifest, also of a cluster that was restored from `point`'s."""
    warnings = []
    for incarnation in await repository.list_incarnations():
        warnings += await repository.warn_of_absent(point.name, incarnation, point.id, until_s)
    return warnings


def _describe_newer_wal_commits(point: RecoveryPoint, wal: Sequence[BaseBackupWithWalPoint]) -> str:
    """Return a note if the archived WAL of the stack's databases extends beyond `point`, or ""."""
    newest = max((each.summary for each in wal), key=lambda each: each.at_s, default=None)
    if newest is None or newest.at_s <= point.at_s:
        return ""
    return (
        f"The export lacks database commits after {format_time(point.at_s)}. The repository has them until"
        f" {format_time(newest.at_s)}: export them with `--point {newest.point}`."
    )


def _explain_no_default_point(listing: PointListing) -> str:
    """Return why the newest point of one stack should not be chosen by default, or ""."""
    writers = [key for key, _ in groupby(each.incarnation for each in listing.points)]
    if len(writers) > len(set(writers)):
        newest = {each.incarnation: each.id for each in reversed(listing.points)}
        listed = ", ".join(f"{point} of cluster {cluster}" for cluster, point in newest.items())
        return f"several clusters have backed up this stack during the same period; their newest points are {listed}"
    try:
        listing.select_undamaged_point(None)
    except (RepositoryDamaged, NoSuchPoint) as error:
        return str(error)
    return ""


async def _find_stack_wal_points(
    repository: Repository, points: Sequence[RecoveryPoint], passphrase: PassphraseCandidates
) -> tuple[list[BaseBackupWithWalPoint], list[ArchiveGap]]:
    """Find the WAL recovery points and gaps that follow `points`, which must belong to one stack of one cluster."""
    open_folder = partial(repository.open_folder, WAL, points[0].name, incarnation=points[0].incarnation)
    found, gaps = list[BaseBackupWithWalPoint](), list[ArchiveGap]()
    archived = await open_folder().list_folders()
    for entry in points[0].volumes:
        if entry.app and not entry.dump and entry.name not in archived:
            message = f"stack {points[0].name}: {describe_missing_archive(points[0], entry.name)}"
            gaps.append(ArchiveGap(message, math.inf, fails_verification=False))
    for volume in archived:
        bases = [(point, entry) for point in points for entry in point.volumes if entry.name == volume]
        backups = {point.id: StackRecoveryPoint(repository, point).open_volume(entry) for point, entry in bases}
        store, names = open_folder(volume), [make_base_backup_name(*each) for each in bases]
        sizes = await store.list_sizes()
        catalog = _make_catalog(sizes, names)
        of_volume = _list_wal_gaps(catalog, f"volume {volume} of stack {points[0].name}")
        found += _list_wal_points(store, sizes, catalog, of_volume, backups, passphrase)
        gaps += of_volume
    for each in found:
        each.cluster = points[0].incarnation
    return found, gaps


async def _find_points_in_folder(
    location: Location, folder: str, passphrase: PassphraseCandidates
) -> list[ExportablePoint]:
    sizes = await _list_object_sizes(location.open(folder))
    volumes = {name.volume for text in sizes if (name := parse_backup_name(text)) is not None}
    by_volume = sorted(
        (select_volume_backups(volume, sizes) for volume in volumes), key=lambda names: -names[0].began_s
    )
    if not by_volume:
        return []
    schedule, _, namespace = (folder or location.name).partition("-IN-")
    title = f"{namespace}/{schedule}" if namespace else schedule
    names = [name for of_volume in by_volume for name in of_volume]
    data = await _list_object_sizes(location.open(folder, DATA_FOLDER)) if any(name.base for name in names) else {}
    stored, points = list_backups_with_sizes(names, sizes, data), dict[str, DatabaseDumpPoint | FileArchivePoint]()
    for name, each in zip(names, stored, strict=True):
        kind = f"{name.dump} dump" if name.dump else "files"
        summary = PointSummary(
            name=title,
            kind=kind,
            point=name.text,
            at_s=name.began_s,
            encrypted=name.sealed,
            size_bytes=each.total_bytes,
        )
        points[name.text] = (DatabaseDumpPoint if name.dump else FileArchivePoint)(
            summary, partial(read_scheduled_backup, summary, location, folder, passphrase)
        )
    points[names[0].text].doubt = explain_ambiguous_restore(list_restore_candidates(stored, names[0].dump))
    wal = location.open(folder, WAL)
    wal_sizes = await _list_object_sizes(wal)
    catalog = _make_catalog(wal_sizes, names)
    gaps = _list_wal_gaps(catalog, f"schedule {title}")
    for point in points.values():
        point.wal_gaps = gaps
    return [*points.values(), *_list_wal_points(wal, wal_sizes, catalog, gaps, points, passphrase)]


def _make_catalog(objects: Collection[str], backups: Sequence[BackupName]) -> Catalog:
    damaged = [each.entry for each in map(parse_damage_marker, objects) if each is not None]
    return Catalog(filter(None, map(parse_entry, objects)), backups, damaged)


def _list_wal_gaps(catalog: Catalog, subject: str) -> list[ArchiveGap]:
    """Return the gaps in the WAL archive of `subject`.

    No cluster says which history is the current data, so this takes the one with the newest commit. A gap that the
    cluster has already marked is only a warning.
    """
    entries = (entry for history in catalog.histories for entry in catalog.list_entries(history))
    newest = max((each for each in entries if isinstance(each, Chunk)), key=lambda each: each.until_ms, default=None)
    found = []
    for gap in (gap for history in catalog.histories for gap in catalog.list_gaps(history)):
        is_present = newest is not None and gap.marker.history == newest.history
        fails = not gap.is_marked and gap.fails_verification(is_present=is_present)
        # The WAL of an earlier history outlasts its base backups until the next prune, which is not a loss.
        if (gap.after_ms or fails) and max(gap.after_ms, gap.until_ms) / 1000 <= _MAX_UNIX_TIME_S:
            message = f"the WAL archive of {subject} is incomplete: {gap.describe()}"
            found.append(ArchiveGap(message, gap.until_ms / 1000, fails, gap.marker))
    return found


def _list_wal_points(
    store: BackupStore,
    sizes: Mapping[str, int],
    catalog: Catalog,
    gaps: Sequence[ArchiveGap],
    backups: Mapping[str, ExportablePoint],
    passphrase: PassphraseCandidates,
) -> Iterator[BaseBackupWithWalPoint]:
    chains = [chain for history in catalog.histories for chain in catalog.list_chains(history)]
    for chain in sorted(chains, key=lambda chain: -chain.until_ms):
        base, history = backups[chain.backup], chain.base.history
        if isinstance(base, FileArchivePoint) and chain.until_ms and chain.restorable_range_s[1] <= _MAX_UNIX_TIME_S:
            summary = PointSummary(
                name=base.summary.name,
                kind="wal",
                point=chain.base.name,
                first_s=chain.restorable_range_s[0],
                at_s=chain.restorable_range_s[1],
                encrypted=bool(history.key) or isinstance(store, EncryptedStore),
                size_bytes=base.summary.size_bytes + sum(sizes[chunk.name] for chunk, _ in chain.chunks),
            )
            forks = catalog.list_timeline_ancestry(history, chain.chunks[-1][0].timeline)
            point = BaseBackupWithWalPoint(summary, base, chain, forks, store, passphrase)
            point.wal_gaps = gaps
            yield point


async def _list_object_sizes(store: BackupStore) -> dict[str, int]:
    return {each.name: each.size_bytes for each in await store.stored()}


async def open_file_as_point(path: Path, passphrase: PassphraseCandidates) -> ExportablePoint:
    """Open a single backup file as a recovery point. Its kind is detected from its contents, not its name.

    Raises ExportError, OSError.
    """
    location, name, status = DirectoryLocation(path.parent), parse_backup_name(path.name), await trio.Path(path).stat()
    store = location.open()

    async def read_start(secret: bytes | None) -> bytes:
        async with read_stored(store, path.name, secret) as pieces:
            return await anext(pieces, b"")

    with translate_read_errors(path.name):
        start = await read_start(None)
        if encrypted := start.startswith(encryption.MAGIC):
            start = await read_start(await passphrase.find_matching_variant(store, path.name))
    is_dump = start.startswith(tuple(DUMP_MARKS.values()))
    summary = PointSummary(
        name=path.name,
        kind="dump" if is_dump else "files",
        point=path.name,
        at_s=status.st_mtime if name is None else name.began_s,
        encrypted=encrypted,
        size_bytes=status.st_size,
    )
    return (DatabaseDumpPoint if is_dump else FileArchivePoint)(
        summary, partial(read_scheduled_backup, summary, location, "", passphrase)
    )


def filter_points(points: Sequence[ExportablePoint], wanted: str | None) -> Sequence[ExportablePoint]:
    """Filter recovery points by `wanted`: a kind, a full or partial ID, or a time.

    For a time, return each name's newest point at or before it. Raises ExportError if nothing matches.
    """
    if wanted is None:
        return points
    if (limit_s := parse_selector_cutoff(wanted)) is not None:
        earlier = [each for each in points if each.is_automatic and each.summary.at_s <= limit_s]
        if not earlier:
            until = f" at or before {wanted}" if limit_s < math.inf else ""
            raise ExportError(f"there is no complete recovery point{until}; --point selects any other by its ID")
        return list({each.summary.name: each for each in reversed(earlier)}.values())[::-1]
    exact = [each for each in points if wanted in (each.summary.point, each.summary.kind)]
    if found := exact or [each for each in points if wanted in each.summary.point]:
        return found
    raise ExportError(f"--point: there is no recovery point {wanted!r}; without it, the command lists them")


def choose_single_point(points: Sequence[ExportablePoint], wanted: str | None) -> ExportablePoint:
    """Return the single recovery point that `wanted` selects, by default the newest. Raises ExportError."""
    wanted = None if wanted == "latest" else wanted
    points = filter_points(points, wanted)
    if len(names := sorted({each.summary.name for each in points})) > 1:
        raise ExportError(f"NAME: expected one of {', '.join(names[:_MAX_SHOWN_NAMES])}")
    if wanted is None and points[0].doubt:
        raise ExportError(f"choose a recovery point with --point: {points[0].doubt}")
    if wanted is not None and len(points) > 1:
        shown = ", ".join(_describe_point(each.summary) for each in points[:_MAX_SHOWN_NAMES])
        raise ExportError(f"--point: {wanted!r} matches {len(points)} recovery points: {shown}")
    return (filter_points(points, "latest") if wanted is None else points)[0]


def _describe_point(summary: PointSummary) -> str:
    """Return a point's ID, with its time range if it has one. The other IDs already contain their time."""
    if summary.first_s is None:
        return summary.point
    return f"{summary.point} ({format_time(summary.first_s)} to {format_time(summary.at_s)})"
