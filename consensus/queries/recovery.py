"""The best way to recover a volume's data from its backup schedules, and what that would lose. Pure.

All advice for lost data begins with `find_recovery`: that of alerts, `admin restore`, `volume info`, `survival` and
the dashboard.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Literal

from msgspec import Struct

from consensus.encoding.timestamp import format_utc
from consensus.log.features import RECOVERY_ADVICE
from consensus.model.backup import BackupSchedule, DirectoryTarget
from consensus.model.database import ARCHIVE_PERIOD_S
from consensus.model.namespace import in_command, short
from consensus.model.volume import Volume
from consensus.queries.copy_records import find_live_copy, list_kept_copies, suggest_promotion
from consensus.queries.databases import list_volume_databases
from consensus.queries.volume_groups import belongs_in_pool, is_in_pool
from consensus.store.state import State

RecoveryKind = Literal["archive", "files", "dump"]
"""A database's WAL archive, a backup of the volume's files, or a dump. With equally new data, the first is best."""
_RANKS: dict[RecoveryKind, int] = {"archive": 2, "files": 1, "dump": 0}
_MOST_KEPT_COPIES = 3


class Recovery(Struct, frozen=True, kw_only=True):
    """One way to get a volume's data back.

    Attributes:
        data_at_s: the Unix time of the data; infinite for an archive that keeps up, and 0 if no data is known to exist.
        database: for an archive, the key of its app.
    """

    kind: RecoveryKind
    schedule: BackupSchedule
    data_at_s: float
    database: str = ""

    @property
    def directory(self) -> str:
        """The target, if that is a directory. It is lost with the volume's node, unless other nodes mount it too."""
        target = self.schedule.spec.target
        return target.path if isinstance(target, DirectoryTarget) else ""

    @property
    def loss(self) -> str:
        """What this way does not bring back, as a noun phrase."""
        if self.data_at_s == math.inf:
            return f"the commits of about the last {ARCHIVE_PERIOD_S:g} s"
        return f"all that was written since {format_utc(self.data_at_s)}"

    @property
    def source(self) -> str:
        noun = {"archive": "WAL archive", "files": "last backup", "dump": "last dump"}[self.kind]
        return f"the {noun} of schedule {short(self.schedule.name)}"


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
    databases = [row for row in list_volume_databases(state, volume.name) if state.apps[row.app].spec.database]
    for schedule in state.list_backup_schedules(volume.name):
        good, spec = schedule.last_good, schedule.spec
        made_s = 0.0 if good is None else good.started_at_s
        yield Recovery(kind="files" if spec.dump is None else "dump", schedule=schedule, data_at_s=made_s)
        if spec.dump is None and databases and (is_in_pool(state, volume.name) or belongs_in_pool(state, volume.name)):
            until_s = databases[0].late_archives.get(schedule.name, math.inf)
            if spec.suspended:
                until_s = min(until_s, schedule.updated_at_s)
            if until_s and (good is not None or is_outdated):
                yield Recovery(kind="archive", schedule=schedule, data_at_s=until_s, database=databases[0].app)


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
    restore = f"`hivemind volume backup-schedule restore {short(recovery.schedule.name)} {where}`"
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
        if copy.found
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
    return Recovery(kind="files" if schedule.spec.dump is None else "dump", schedule=schedule, data_at_s=0.0)
