"""The best way to recover a volume's data from its backups, and what that would lose. Pure.

All advice for lost data begins with `find_recovery`: that of alerts, `admin restore`, `volume info`, `survival` and
the dashboard.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from consensus.encoding.timestamp import format_utc
from consensus.log.features import RECOVERY_ADVICE
from consensus.model.backup import BackupSchedule, DirectoryTarget, Target
from consensus.model.backup_policy import POLICY_ARCHIVE
from consensus.model.database import ARCHIVE_PERIOD_S, Database
from consensus.model.namespace import in_command, short
from consensus.model.volume import Volume
from consensus.queries.copy_records import find_live_copy, list_kept_copies, suggest_promotion
from consensus.queries.databases import list_volume_databases
from consensus.queries.stack_backups import archives_wal, find_last_point
from consensus.queries.volume_groups import belongs_in_pool, is_in_pool
from consensus.store.state import State

RecoveryKind = Literal["archive", "files", "dump", "point"]
"""A database's WAL archive, a backup of the volume's files, a dump, or a recovery point of its whole stack. With
equally new data, the first is best."""
_RANKS: dict[RecoveryKind, int] = {"archive": 2, "files": 1, "dump": 0, "point": -1}
_MOST_KEPT_COPIES = 3


class Recovery(Struct, frozen=True, kw_only=True):
    """One way to get a volume's data back.

    Attributes:
        schedule: None for the backup repository.
        data_at_s: the Unix time of the data; infinite for an archive that keeps up, and 0 if no data is known to exist.
        database: for an archive, the key of its app.
    """

    kind: RecoveryKind
    schedule: BackupSchedule | None
    target: Target
    data_at_s: float
    database: str = ""

    @property
    def directory(self) -> str:
        """The target, if that is a directory. It is lost with the volume's node, unless other nodes mount it too."""
        return self.target.path if isinstance(self.target, DirectoryTarget) else ""

    @property
    def schedule_name(self) -> str:
        return "" if self.schedule is None else short(self.schedule.name)

    @property
    def loss(self) -> str:
        """What this way does not bring back, as a noun phrase."""
        if self.data_at_s == math.inf:
            return f"the commits of about the last {ARCHIVE_PERIOD_S:g} s"
        return f"everything written since {format_utc(self.data_at_s)}"

    @property
    def source(self) -> str:
        noun = {"archive": "WAL archive", "files": "last backup", "dump": "last dump", "point": "last recovery point"}
        place = "in the backup repository" if self.schedule is None else f"of schedule {self.schedule_name}"
        return f"the {noun[self.kind]} {place}"


def find_recovery(
    state: State, volume: Volume, *, without_node: bool, is_outdated: bool = False, may_be_empty: bool = False
) -> Recovery | None:
    """Return the way that loses the least; None if the volume has no backup.

    Args:
        without_node: whether the volume's node is lost, so that a bucket is better than any directory.
        is_outdated: whether `state` is from a backup, since which the schedules have gone on.
        may_be_empty: whether a schedule without a known backup counts, too. Its target may have those of others.
    """

    def rank(way: Recovery) -> tuple[bool, bool, float, int]:
        is_lost = without_node and bool(way.directory)
        return is_outdated or way.data_at_s > 0, not is_lost, way.data_at_s, _RANKS[way.kind]

    ways = _list_recoveries(state, volume, is_outdated=is_outdated)
    return max((way for way in ways if way.data_at_s or may_be_empty or is_outdated), key=rank, default=None)


def is_from_backup(state: State, volume: Volume) -> bool:
    """Return whether the cluster knows the volume's data only from a backup of its state, and has never seen it."""
    copy = find_live_copy(state, volume.name, volume.node_id)
    is_restored = state.cluster is not None and bool(state.cluster.earlier_ids)
    return is_restored and copy is not None and copy.status == "missing" and not copy.engine_name


def _list_recoveries(state: State, volume: Volume, *, is_outdated: bool) -> Iterator[Recovery]:
    databases = _list_databases(state, volume)
    if (policy := state.backup_policy) is not None and (point := find_last_point(state, volume)) is not None:
        way = Recovery(kind="point", schedule=None, target=policy.access.target, data_at_s=point.started_at_s)
        yield way
        if until_s := find_archived_until_s(state, volume):
            yield replace(way, kind="archive", data_at_s=until_s, database=databases[0].app)
    for schedule in state.list_backup_schedules(volume.name):
        good, spec = schedule.last_good, schedule.spec
        made_s = 0.0 if good is None else good.started_at_s
        yield Recovery(
            kind="files" if spec.dump is None else "dump", schedule=schedule, target=spec.target, data_at_s=made_s
        )
        if spec.dump is None and databases and (is_in_pool(state, volume.name) or belongs_in_pool(state, volume.name)):
            until_s = databases[0].late_archives.get(schedule.name, math.inf)
            if spec.suspended:
                until_s = min(until_s, schedule.updated_at_s)
            if until_s and (good is not None or is_outdated):
                yield Recovery(
                    kind="archive", schedule=schedule, target=spec.target, data_at_s=until_s, database=databases[0].app
                )


def find_archived_until_s(state: State, volume: Volume) -> float:
    """Return up to when the repository has a database's commits: infinite if it keeps up, and 0 without an archive."""
    databases = _list_databases(state, volume)
    if not databases or not archives_wal(state, volume.name):
        return 0.0
    return databases[0].late_archives.get(POLICY_ARCHIVE, math.inf)


def _list_databases(state: State, volume: Volume) -> list[Database]:
    return [row for row in list_volume_databases(state, volume.name) if state.apps[row.app].spec.database]


def format_archive_restore(database: str, namespace: str, *, to: str = "latest", history: str = "") -> str:
    """Return the command that gives a database the data of its WAL archive. It needs no stop, and no running server."""
    selection = f" --history {history}" if history else ""
    return f"hivemind database restore {in_command(database, namespace)} --to {to}{selection} --replace"


def suggest_restore(volume: Volume, recovery: Recovery | None) -> str:
    """Return the commands that replace a volume's lost data; without a recovery, by a backup in a file.

    A dump is loaded by the running app, which therefore needs an empty volume first.
    """
    name, where = short(volume.name), f"-n {volume.namespace}"
    if recovery is None:
        return f"`hivemind volume restore {name} FILE {where}`"
    if recovery.kind == "archive":
        return f"`{format_archive_restore(recovery.database, volume.namespace)}`"
    if recovery.kind == "point":
        return f"`hivemind backup restore {volume.namespace}`, which restores the whole stack"
    restore = f"`hivemind volume backup-schedule restore {recovery.schedule_name} {where}`"
    if recovery.kind == "files":
        return restore
    return f"`hivemind volume reset {name} {where}` and, once the app runs, {restore}"


def mention_archive(state: State, volume: Volume) -> str:
    """Return a sentence for who gives a database's volume other data, though its WAL archive is the best; else ""."""
    recovery = find_recovery(state, volume, without_node=False)
    if recovery is None or recovery.kind != "archive":
        return ""
    return (
        f"Database {short(recovery.database)} has a WAL archive, which lacks only {recovery.loss}:"
        f" {suggest_restore(volume, recovery)} restores it."
    )


def describe_missing(state: State, volume: Volume, node_id: str) -> str:
    """Say that a volume's data is missing on a node, and give the commands to go on."""
    name, where = short(volume.name), f"-n {volume.namespace}"
    ways = [
        f"use the copy on node {copy.node_id} with `hivemind volume kept restore {copy.id} {where}`"
        for copy in list_kept_copies(state, volume)
        if copy.found and not copy.is_partial
    ][:_MOST_KEPT_COPIES]
    if node_id == volume.node_id:
        if promotion := suggest_promotion(state, volume):
            ways.insert(0, promotion)
        ways.append(f"restore a backup with {suggest_restore(volume, _find_stored_recovery(state, volume))}")
    ways.append(f"start empty with `hivemind volume reset {name} {where}`")
    return (
        f"the data of volume {name} is missing on node {node_id}, so no container starts with it: {', or '.join(ways)}"
    )


def _find_stored_recovery(state: State, volume: Volume) -> Recovery | None:
    """An alert stores this advice when a command is applied, so it must be the same on nodes of earlier versions."""
    if state.feature_level >= RECOVERY_ADVICE:
        is_outdated = is_from_backup(state, volume)
        return find_recovery(state, volume, without_node=is_outdated, is_outdated=is_outdated, may_be_empty=True)
    if (schedule := next(iter(state.list_backup_schedules(volume.name)), None)) is None:
        return None
    return Recovery(
        kind="files" if schedule.spec.dump is None else "dump",
        schedule=schedule,
        target=schedule.spec.target,
        data_at_s=0.0,
    )
