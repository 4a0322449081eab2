"""Finds the sources from which lost data could be recovered, by asking the nodes and the backup targets.

A source that cannot be read is reported as a problem of its data. It is never silently passed over.
"""

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Literal

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.dispatch.backup_repository import use_repository
from api.dispatch.call import Call
from api.dispatch.stored_backups import select_readable_backups, select_readable_ranges
from api.http.errors import Conflict, NotFound
from consensus.encoding.timestamp import format_utc
from consensus.model.backup import BackupResult, BackupSchedule, DirectoryTarget
from consensus.model.backup_policy import POLICY_ARCHIVE, PointResult
from consensus.model.moment import Moment
from consensus.model.namespace import strip_namespace
from consensus.model.recovery_point import RecoveryPoint, VolumeEntry
from consensus.model.restore import BackupReference, VolumeRestore
from consensus.model.volume import Volume
from consensus.model.volume_copies import KeptCopy
from consensus.queries.backups.backup_checks import list_damaged_points
from consensus.queries.backups.lost_data import LostData, is_unused, list_usable_kept_copies
from consensus.queries.backups.recovery_options import format_wal_restore_command, is_known_only_from_backup
from consensus.queries.backups.restores import find_discarding_restore
from consensus.queries.backups.stack_backups import find_last_backup_of_volume, get_stack_backup_state
from consensus.queries.backups.wal_archives import list_readable_wal_archives
from consensus.queries.namespace_ownership import belongs_to_current_owner
from consensus.queries.volumes.copy_records import is_node_lost_or_removed, list_live_copies
from consensus.queries.volumes.databases import list_databases_synced_to_mirror, list_volume_databases
from consensus.queries.volumes.durable_responses import explain_missing_writes
from consensus.queries.volumes.volume_groups import find_volume_group, has_damaged_data_on_node, has_lost_writer
from consensus.store.state import State
from runtime.backups.clusters.cluster_choice import read_cluster_choice
from runtime.databases.peer_calls import RANGES
from runtime.volumes.backups.naming_and_retention import (
    explain_ambiguous_restore,
    list_restore_candidates,
    parse_backup_name,
)
from runtime.volumes.gateway import LIST_STORED_BACKUPS
from runtime.volumes.mirrors.services import MIRROR_STATUS
from runtime.volumes.results import VolumeError
lazy from api.restores.selected_volumes import explain_other_major_version, select_volumes
lazy from api.restores.submission import LoadedRecoveryPoint, load_recovery_point

SourceKind = Literal["replica", "kept", "wal", "point", "backup", "empty"]
_PREFERENCE: Sequence[SourceKind] = ("empty", "backup", "point", "wal", "kept", "replica")
"""Among sources of the same age, a later kind is better."""
_MAX_ASKED_NODES = 16
_MAX_TRIED_POINTS = 3


class Source(Struct, frozen=True, kw_only=True):
    """One source of a lost volume or host path.

    Attributes:
        title: a description, such as "the replica on node n2".
        at_s: the Unix time up to which it has the data.
        is_lossless: whether it is known to have every acknowledged write.
        is_last_resort: whether it is damaged, or is data that a user has deliberately replaced.
        node_id: the only node that can provide the data; "" for any.
        restore: what the restore records; None for a host path.
        entry: the data's entry in a recovery point.
    """

    kind: SourceKind
    title: str
    at_s: float
    backup: BackupReference
    is_lossless: bool = False
    is_last_resort: bool = False
    node_id: str = ""
    restore: VolumeRestore | None = None
    entry: VolumeEntry | None = None

    @property
    def rank(self) -> tuple[bool, float, int]:
        return not self.is_last_resort, math.inf if self.is_lossless else self.at_s, _PREFERENCE.index(self.kind)


class FoundSources(Struct, kw_only=True):
    """The sources of one lost volume or host path.

    Attributes:
        problems: why sources that may exist cannot be used.
        unreadable_at_s: the newest data that such a source may have once it is usable again; 0 if there is none.
    """

    lost: LostData
    sources: list[Source] = []
    problems: list[str] = []
    unreadable_at_s: float = 0.0

    def add_unreadable(self, problem: str, at_s: float = math.inf) -> None:
        self.problems.append(problem)
        self.unreadable_at_s = max(self.unreadable_at_s, at_s)


async def find_sources(call: Call, stack: str, lost: Sequence[LostData]) -> list[FoundSources]:
    """Return the sources of each of `lost`. Raises PermissionDenied."""
    found = [FoundSources(lost=each) for each in lost]
    async with trio.open_nursery() as nursery:
        for each in found:
            if (volume := each.lost.volume) is not None:
                _find_local_sources(call, volume, each)
                nursery.start_soon(_find_replicas, call, volume, each)
                nursery.start_soon(_find_wal_archive, call, volume, each)
                for schedule in call.state.list_backup_schedules(volume.name):
                    nursery.start_soon(_find_scheduled_backup, call, volume, schedule, each)
    point_indexes: dict[str, int] = {}
    if found and call.state.backup_policy is not None:
        point_indexes = await _find_recovery_points(call, stack, found)
    for each in found:
        each.sources = [_mark_if_discarded(call, each.lost, source, point_indexes) for source in each.sources]
    return found


def _mark_if_discarded(call: Call, lost: LostData, source: Source, point_indexes: Mapping[str, int]) -> Source:
    """Make a backup the last resort if a restore has since replaced the data that it holds."""
    data = Moment(source.at_s, 0 if source.backup is None else point_indexes.get(source.backup.point, 0))
    row = find_discarding_restore(call.state, lost.stack, lost.name, data, point_indexes)
    if row is None or source.kind not in ("point", "backup"):
        return source
    return replace(source, title=f"{source.title} (whose data restore {row.number} had replaced)", is_last_resort=True)


def _make_source(kind: SourceKind, title: str, restore: VolumeRestore, backup: BackupReference) -> Source:
    restore = replace(restore, backup=backup)
    return Source(
        kind=kind, title=title, at_s=backup.at_s, backup=backup, node_id=restore.required_node, restore=restore
    )


def _find_local_sources(call: Call, volume: Volume, found: FoundSources) -> None:
    name = strip_namespace(volume.name)
    if is_unused(call.state, volume):
        empty = VolumeRestore(name=name, source="empty")
        title = "an empty volume, because it was never used"
        source = _make_source("empty", title, empty, BackupReference(at_s=call.now_s))
        found.sources.append(replace(source, is_lossless=True))
    copies = list_usable_kept_copies(call.state, volume)
    if rivals := _list_rival_copies(call.state, volume, copies):
        found.add_unreadable(_explain_rival_copies(volume, rivals), max(map(_estimate_data_time_s, rivals)))
    for copy in (each for each in copies if each not in rivals):
        restore = VolumeRestore(
            name=name,
            source="kept",
            origin=copy.id,
            node_id=copy.node_id,
            required_node=copy.node_id,
            engine_name=copy.engine_name,
            is_fetched=True,
        )
        title = f"kept copy {copy.id} on node {copy.node_id}"
        source = _make_source("kept", title, restore, BackupReference(at_s=_estimate_data_time_s(copy)))
        found.sources.append(replace(source, is_last_resort=copy.undo is not None))


def _list_rival_copies(state: State, volume: Volume, copies: Sequence[KeptCopy]) -> list[KeptCopy]:
    """Return the copies from before a cluster restore, if several of them may have been the volume's data.

    No record says which one was. The change time does not either, because the data that a restore has replaced is
    usually newer than the restored data.
    """
    former = [each for each in copies if each.reason == "former_cluster"]
    if len(list_live_copies(state, volume.name)) > 1:
        # Each node of a global app has its own data.
        former = [each for each in former if each.node_id == volume.node_id]
    return former if len(former) > 1 else []


def _explain_rival_copies(volume: Volume, copies: Sequence[KeptCopy]) -> str:
    names, where = ", ".join(f"{each.id} on node {each.node_id}" for each in copies), f"-n {volume.namespace}"
    return (
        f"the kept copies {names} are from before the cluster was restored, and no record says which was in use."
        " The one that changed last may be data that a restore had replaced. Compare them with"
        f" `hivemind volume kept ls {where}` and `hivemind volume kept backup ID FILE {where}`, and choose one with"
        f" `hivemind volume kept restore ID {where}`"
    )


def _estimate_data_time_s(copy: KeptCopy) -> float:
    """Return a time up to which a kept copy has the data. It may have been found, or set aside, much later."""
    return copy.kept_at_s if copy.size is None else min(copy.kept_at_s, copy.size.changed_at_s)


async def _ask_nodes[T](node_ids: Sequence[str], ask: Callable[[str], Awaitable[T]]) -> tuple[dict[str, T], list[str]]:
    """Ask the nodes concurrently, and return their responses and the errors of the others."""
    responses, errors = dict[str, T](), list[str]()

    async def ask_one(node_id: str) -> None:
        try:
            responses[node_id] = await ask(node_id)
        except VolumeError as error:
            errors.append(f"node {node_id}: {error}")

    async with trio.open_nursery() as nursery:
        for node_id in node_ids:
            nursery.start_soon(ask_one, node_id)
    return dict(sorted(responses.items())), sorted(errors)


async def _find_replicas(call: Call, volume: Volume, found: FoundSources) -> None:
    state = call.state
    if (group := find_volume_group(state, volume.name)) is None or not has_lost_writer(state, group):
        return
    reachable = [each for each in group.mirror_ids if not is_node_lost_or_removed(state, each)]
    found.problems += (
        f"the replica on node {each} is unreachable" for each in group.mirror_ids if each not in reachable
    )
    keys = list(group.keys.values())
    responses, errors = await _ask_nodes(reachable, lambda node_id: call.deps.nodes.call(node_id, MIRROR_STATUS, keys))
    for error in errors:
        found.add_unreadable(f"a replica does not respond: {error}")
    complete = {node_id: each for node_id, each in responses.items() if each.keys() >= set(keys)}
    found.problems += (f"the replica on node {each} is incomplete" for each in responses if each not in complete)
    # A partitioned former writer may have sent later data, but from an abandoned history.
    epochs = {node_id: min(status.epoch for status in each.values()) for node_id, each in complete.items()}
    databases = {each.app for each in list_volume_databases(state, volume.name)}
    for node_id in (each for each in complete if epochs[each] == max(epochs.values())):
        restore = VolumeRestore(name=found.lost.name, source="replica", node_id=node_id, required_node=node_id)
        backup = BackupReference(at_s=min(status.data_at_s for status in complete[node_id].values()))
        is_damaged = has_damaged_data_on_node(state, group.keys, node_id)
        has_commits = bool(databases) and databases <= set(list_databases_synced_to_mirror(state, group, node_id))
        source = _make_source("replica", f"the {'damaged ' * is_damaged}replica on node {node_id}", restore, backup)
        is_lossless = has_commits and not explain_missing_writes(state, group, node_id)
        found.sources.append(replace(source, is_lossless=is_lossless, is_last_resort=is_damaged))


def _list_reader_nodes(call: Call, stack: str, *, is_shared: bool) -> list[str]:
    """Return the nodes to ask for a target's backups. A directory may exist on only some of them."""
    tenant = call.state.find_required_tenant_label(stack)
    nodes = (each for each in call.state.nodes.values() if each.schedulable and each.is_dedicated_to_tenant(tenant))
    return sorted(each.id for each in nodes)[: 1 if is_shared else _MAX_ASKED_NODES]


def _choose_newest(by_node: dict[str, Source], asked: Sequence[str]) -> Source:
    """Return the newest source, tied to a node if not all nodes can read it."""
    best = max(by_node.values(), key=lambda each: each.at_s)
    holders = [node_id for node_id, each in by_node.items() if each.backup == best.backup]
    if len(holders) == len(asked) or best.restore is None:
        return best
    return replace(best, node_id=holders[0], restore=replace(best.restore, required_node=holders[0]))


async def _find_wal_archive(call: Call, volume: Volume, found: FoundSources) -> None:
    state = call.state
    database = next(
        (row for row in list_volume_databases(state, volume.name) if state.apps[row.app].spec.database), None
    )
    if database is None or database.data is None or not (names := list_readable_wal_archives(state, database.data)):
        return
    directories = {name for name in names if _is_in_directory(call, name)}
    is_shared = directories <= {POLICY_ARCHIVE}
    asked, app = _list_reader_nodes(call, volume.namespace, is_shared=is_shared), database.app
    responses, errors = await _ask_nodes(asked, lambda node_id: call.deps.nodes.call(node_id, RANGES, app))
    restore, by_node = VolumeRestore(name=found.lost.name, source="wal", app=strip_namespace(app)), dict[str, Source]()
    absent = list[str]()
    for node_id, response in responses.items():
        for name, problem in response.problems.items():
            (absent if name in directories else errors).append(problem)
        usable = [each for each in response.ranges if each.is_latest] or [
            each for each in response.ranges if each.is_present
        ]
        if (latest := max(usable, key=lambda each: each.last_s, default=None)) is not None:
            backup = BackupReference(at_s=latest.last_s, schedule=latest.schedule, name=latest.history)
            sized = replace(restore, size_bytes=latest.size_bytes or 0)
            by_node[node_id] = _make_source("wal", f"the WAL archive of {restore.app}", sized, backup)
        elif select_readable_ranges(call, volume.namespace, response.ranges):
            command = format_wal_restore_command(app, volume.namespace)
            errors.append(f"it has several histories, of which `{command} --dry-run` lets you choose one")
    if by_node:
        found.sources.append(_choose_newest(by_node, asked))
        gaps = sorted({each.latest_gap for each in responses.values() if each.latest_gap})
        found.problems += (f"in the WAL archive of {restore.app}, {each}" for each in gaps)
    elif errors:
        found.add_unreadable(f"the WAL archive of {restore.app} cannot be used: {errors[0]}")
    elif absent:
        found.problems.append(f"the WAL archive of {restore.app} cannot be used: {absent[0]}")


def _is_in_directory(call: Call, schedule: str) -> bool:
    """Return whether the target of a schedule, or of POLICY_ARCHIVE, is a directory.

    An unreadable directory was probably lost with its node, so waiting for it would block the recovery for ever.
    """
    policy = call.state.backup_policy
    if schedule == POLICY_ARCHIVE:
        return policy is not None and isinstance(policy.access.target, DirectoryTarget)
    return isinstance(call.state.backup_schedules[schedule].spec.target, DirectoryTarget)


def _estimate_last_backup_s(call: Call, lost: LostData, last: BackupResult | PointResult | None) -> float:
    """Return the time of the newest backup that an unreadable target may have, given the `last` recorded one."""
    if lost.volume is not None and is_known_only_from_backup(call.state, lost.volume):
        return math.inf
    return 0.0 if last is None else last.started_at_s


async def _find_scheduled_backup(call: Call, volume: Volume, schedule: BackupSchedule, found: FoundSources) -> None:
    spec, title = schedule.spec, f"schedule {strip_namespace(schedule.name)}"
    is_shared = not isinstance(spec.target, DirectoryTarget)
    asked, by_node = _list_reader_nodes(call, volume.namespace, is_shared=is_shared), dict[str, Source]()
    responses, errors = await _ask_nodes(
        asked, lambda node_id: call.deps.nodes.call(node_id, LIST_STORED_BACKUPS, schedule.name)
    )
    for node_id, stored in responses.items():
        readable = select_readable_backups(call, schedule.spec, stored)
        candidates = list_restore_candidates(
            readable, "" if spec.dump is None else spec.dump.kind, volume.restored_line
        )
        name = parse_backup_name(candidates[0].name) if candidates else None
        newest_s = 0.0 if name is None else name.began_s
        if doubt := explain_ambiguous_restore(candidates):
            command = (
                f"hivemind volume backup-schedule restore {strip_namespace(schedule.name)} BACKUP -n {volume.namespace}"
            )
            found.add_unreadable(f"choose a backup of {title} with `{command}`: {doubt}", newest_s)
            return
        if name is not None:
            restore = VolumeRestore(
                name=found.lost.name,
                source="archive" if spec.dump is None else "dump",
                app="" if spec.dump is None else spec.dump.app or "",
                size_bytes=candidates[0].total_bytes,
            )
            backup = BackupReference(at_s=name.began_s, schedule=schedule.name, name=name.text)
            by_node[node_id] = _make_source("backup", f"backup {name.text} of {title}", restore, backup)
    if by_node:
        found.sources.append(_choose_newest(by_node, asked))
    elif errors and is_shared:
        last_s = _estimate_last_backup_s(call, found.lost, schedule.last_good)
        found.add_unreadable(f"the backups of {title} cannot be listed: {errors[0]}", last_s)
    elif schedule.last_good is not None:
        found.problems.append(f"no available node has the backups of {title}")


async def _find_recovery_points(call: Call, stack: str, found: Sequence[FoundSources]) -> dict[str, int]:
    """Add the newest readable recovery point that has each volume or path. Backups since the loss lack them."""
    state = call.state
    try:
        with use_repository(call) as repository:
            listing = await repository.list_points(stack)
            choice = await read_cluster_choice(repository, listing.points, state.cluster)
            # Even for an admin, another owner's data is never a default.
            points = [
                each
                for each in choice.filter_points(listing.points)
                if belongs_to_current_owner(state, stack, each.provenance)
            ]
            newest = max(points, key=lambda each: each.at_s, default=None)
            incarnation = repository.incarnation if newest is None else newest.incarnation
            absent = await repository.warn_of_absent(stack, incarnation, "" if newest is None else newest.id, math.inf)
    except Conflict as error:
        for each in found:
            volume, last = each.lost.volume, get_stack_backup_state(state, stack).last_good
            last = last if volume is None else find_last_backup_of_volume(state, volume)
            last_s = 0.0 if _is_in_directory(call, POLICY_ARCHIVE) else _estimate_last_backup_s(call, each.lost, last)
            problem = f"the backup repository cannot be read: {error.message}"
            if last is not None and not last_s:
                problem += f"; it has data of {format_utc(last.started_at_s)}, so mount it first unless it is lost too"
            each.add_unreadable(problem, last_s)
        return {}
    # Only this cluster's log indexes can be compared with its restores.
    indexes = {each.id: each.index for each in points if each.incarnation == repository.incarnation}
    moments = {each.id: Moment(each.at_s, indexes.get(each.id, 0)) for each in points}
    loaded: dict[str, LoadedRecoveryPoint | str] = dict.fromkeys(
        list_damaged_points(get_stack_backup_state(state, stack)), "a verification has found it damaged"
    )
    for each in found:
        each.problems += (*listing.manifest_errors, *absent)
        holding = [(point, entry) for point in points if (entry := _find_entry(call, point, each.lost)) is not None]
        discarded = [
            one for one in holding if find_discarding_restore(state, stack, each.lost.name, moments[one[0].id], indexes)
        ]
        current = [one for one in holding if one not in discarded]
        if current and holding[0] in discarded:
            each.problems.append(f"recovery point {holding[0][0].id} is newer, but a restore has replaced its data")
        for point, entry in (*current[:_MAX_TRIED_POINTS], *discarded[:1]):
            if any(not other.is_last_resort and other.rank[1] > point.at_s for other in each.sources):
                break
            if point.id not in loaded:
                try:
                    loaded[point.id] = await load_recovery_point(call, stack, point.id)
                except (Conflict, NotFound) as error:
                    loaded[point.id] = error.message
            contents = loaded[point.id]
            source = contents if isinstance(contents, str) else _describe_point(call, contents, entry, each.lost)
            if isinstance(source, Source):
                each.sources.append(source)
                break
            each.problems.append(f"recovery point {point.id} cannot be used: {source}")
    return indexes


def _find_entry(call: Call, point: RecoveryPoint, lost: LostData) -> VolumeEntry | None:
    if (volume := lost.volume) is None:
        return next((each for each in point.volumes if each.host_path == lost.name), None)
    last = find_last_backup_of_volume(call.state, volume)
    # An older point has the data of an earlier volume of this name, unless this volume was restored from such a point.
    if point.at_s < volume.created_at_s and not volume.restored_line and (last is None or last.point != point.id):
        return None
    return next((each for each in point.volumes if each.name == lost.name and not each.host_path), None)


def _describe_point(call: Call, found: LoadedRecoveryPoint, entry: VolumeEntry, lost: LostData) -> Source | str:
    """Return the source for a recovery point's entry, or why the stack's current code could not use it."""
    point, title = found.point, f"recovery point {found.point.id}"
    backup = BackupReference(at_s=point.at_s, point=point.id, incarnation=point.incarnation)
    if lost.volume is None:
        return Source(kind="point", title=title, at_s=point.at_s, backup=backup, entry=entry)
    if problem := explain_other_major_version(call.state, found, lost.name):
        return problem
    restore = next(select_volumes(found, [lost.name]))
    return replace(_make_source("point", title, restore, backup), entry=entry)
