"""Chooses the best way to recover a volume's data from its backups, and describes what would be lost.

This is an estimate from the replicated state, for `volume info` and the `survival` (failure impact) report. The advice
about data that is already lost is in `lost_data`.
"""

import math
from collections.abc import Iterator
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import RECOVERY_ADVICE
from consensus.model.backup import BackupSchedule, DirectoryTarget, Target
from consensus.model.backup_policy import POLICY_ARCHIVE
from consensus.model.database import ARCHIVE_PERIOD_S, Database
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.volume import Volume
from consensus.queries.backups.stack_backups import archives_wal, find_last_backup_of_volume
from consensus.queries.volumes.copy_records import find_live_copy, list_kept_copies, suggest_mirror_promotion
from consensus.queries.volumes.databases import list_volume_databases
from consensus.queries.volumes.volume_groups import belongs_in_pool, is_in_pool
from consensus.store.state import State

RecoveryKind = Literal["archive", "files", "dump", "point"]
"""The source of a recovery: a database's WAL archive, a backup of the volume's files, a dump, or a recovery point of
the whole stack.

If several have equally recent data, the earliest in this list is preferred.
"""
_RANKS: dict[RecoveryKind, int] = {"archive": 2, "files": 1, "dump": 0, "point": -1}
_MAX_KEPT_COPIES = 3


class RecoveryOption(Struct, frozen=True, kw_only=True):
    """One option for recovering a volume's data.

    Attributes:
        schedule: the backup schedule that holds the data; None for the cluster's backup repository.
        data_at_s: the Unix time of the data; infinity for a WAL archive that is up to date, and 0 if no data is known
            to exist.
        database: for a WAL archive, the key of its app.
    """

    kind: RecoveryKind
    schedule: BackupSchedule | None
    target: Target
    data_at_s: float
    database: str = ""

    @property
    def directory(self) -> str:
        """The backup target's path if it is a directory, otherwise "".

        A directory is lost together with the volume's node, unless other nodes mount it too.
        """
        return self.target.path if isinstance(self.target, DirectoryTarget) else ""

    @property
    def schedule_name(self) -> str:
        return "" if self.schedule is None else strip_namespace(self.schedule.name)

    @property
    def data_loss_description(self) -> str:
        """A noun phrase that describes the data that this option would lose."""
        if self.data_at_s == math.inf:
            return f"the commits of about the last {ARCHIVE_PERIOD_S:g} s"
        return f"everything written since {format_utc(self.data_at_s)}"

    @property
    def source(self) -> str:
        noun = {"archive": "WAL archive", "files": "last backup", "dump": "last dump", "point": "last recovery point"}
        place = "in the backup repository" if self.schedule is None else f"of schedule {self.schedule_name}"
        return f"the {noun[self.kind]} {place}"


def find_best_recovery_option(
    state: State, volume: Volume, *, without_node: bool, is_outdated: bool = False, may_be_empty: bool = False
) -> RecoveryOption | None:
    """Return the recovery option that loses the least data, or None if the volume has no backup.

    Args:
        without_node: whether the volume's node is lost. An S3 bucket is then preferred over a backup directory, which
            may have been lost with the node.
        is_outdated: whether `state` was restored from a backup, so the schedules may have made backups that it does not
            record.
        may_be_empty: whether to include schedules without a known backup. Their target may hold the backups of other
            schedules.
    """

    def rank(way: RecoveryOption) -> tuple[bool, bool, float, int]:
        is_lost = without_node and bool(way.directory)
        return is_outdated or way.data_at_s > 0, not is_lost, way.data_at_s, _RANKS[way.kind]

    ways = _list_recovery_options(state, volume, is_outdated=is_outdated)
    return max((way for way in ways if way.data_at_s or may_be_empty or is_outdated), key=rank, default=None)


def is_known_only_from_backup(state: State, volume: Volume) -> bool:
    """Return whether the cluster knows the volume only from a restored state backup, and has never seen its data."""
    copy = find_live_copy(state, volume.name, volume.node_id)
    is_restored = state.cluster is not None and bool(state.cluster.earlier_ids)
    return is_restored and copy is not None and copy.status == "missing" and not copy.engine_name


def _list_recovery_options(state: State, volume: Volume, *, is_outdated: bool) -> Iterator[RecoveryOption]:
    databases = _list_databases(state, volume)
    if (policy := state.backup_policy) is not None and (point := find_last_backup_of_volume(state, volume)) is not None:
        way = RecoveryOption(kind="point", schedule=None, target=policy.access.target, data_at_s=point.started_at_s)
        yield way
        if until_s := find_archived_until_s(state, volume):
            yield replace(way, kind="archive", data_at_s=until_s, database=databases[0].app)
    for schedule in state.list_backup_schedules(volume.name):
        good, spec = schedule.last_good, schedule.spec
        made_s = 0.0 if good is None else good.started_at_s
        yield RecoveryOption(
            kind="files" if spec.dump is None else "dump", schedule=schedule, target=spec.target, data_at_s=made_s
        )
        if spec.dump is None and databases and (is_in_pool(state, volume.name) or belongs_in_pool(state, volume.name)):
            until_s = databases[0].late_archives.get(schedule.name, math.inf)
            if spec.suspended:
                until_s = min(until_s, schedule.updated_at_s)
            if until_s and (good is not None or is_outdated):
                yield RecoveryOption(
                    kind="archive", schedule=schedule, target=spec.target, data_at_s=until_s, database=databases[0].app
                )


def find_archived_until_s(state: State, volume: Volume) -> float:
    """Return the time up to which the backup repository has a database's commits.

    The result is infinity if the WAL archive is up to date, and 0 if there is no archive.
    """
    databases = _list_databases(state, volume)
    if not databases or not archives_wal(state, volume.name):
        return 0.0
    return databases[0].late_archives.get(POLICY_ARCHIVE, math.inf)


def _list_databases(state: State, volume: Volume) -> list[Database]:
    return [row for row in list_volume_databases(state, volume.name) if state.apps[row.app].spec.database]


def format_wal_restore_command(database: str, namespace: str, *, to: str = "latest", history: str = "") -> str:
    """Return the CLI command that restores a database from its WAL archive.

    The command works whether or not the server is running.
    """
    selection = f" --history {history}" if history else ""
    return f"hivemind database restore {format_for_command(database, namespace)} --to {to}{selection} --replace"


def suggest_restore_commands(volume: Volume, recovery: RecoveryOption | None) -> str:
    """Return the CLI commands that restore a volume's lost data. If `recovery` is None, they restore from a file.

    Only clusters below feature level 9 get this advice, because they have no `stack recover`.

    A dump is loaded by the running app, which therefore needs an empty volume first.
    """
    name, where = strip_namespace(volume.name), f"-n {volume.namespace}"
    if recovery is None:
        return f"`hivemind volume restore {name} FILE {where}`"
    if recovery.kind == "archive":
        return f"`{format_wal_restore_command(recovery.database, volume.namespace)}`"
    if recovery.kind == "point":
        return f"`hivemind backup restore {volume.namespace}`, which restores the whole stack"
    restore = f"`hivemind volume backup-schedule restore {recovery.schedule_name} {where}`"
    if recovery.kind == "files":
        return restore
    return f"`hivemind volume reset {name} {where}` and, once the app runs, {restore}"


def describe_missing_data_before_level_9(state: State, volume: Volume, node_id: str) -> str:
    """Return the stored alert about missing data, which must be the same as on nodes of earlier versions."""
    name, where = strip_namespace(volume.name), f"-n {volume.namespace}"
    ways = [
        f"use the copy on node {copy.node_id} with `hivemind volume kept restore {copy.id} {where}`"
        for copy in list_kept_copies(state, volume)
        if copy.found and not copy.is_partial
    ][:_MAX_KEPT_COPIES]
    if node_id == volume.node_id:
        if promotion := suggest_mirror_promotion(state, volume):
            ways.insert(0, promotion)
        ways.append(
            f"restore a backup with {suggest_restore_commands(volume, _find_recovery_for_alert(state, volume))}"
        )
    ways.append(f"start empty with `hivemind volume reset {name} {where}`")
    return (
        f"the data of volume {name} is missing on node {node_id}, so no container starts with it: {', or '.join(ways)}"
    )


def _find_recovery_for_alert(state: State, volume: Volume) -> RecoveryOption | None:
    """Return the recovery option to mention in an alert.

    The alert is stored when a command is applied, so the result must match the result on nodes of earlier versions.
    """
    if state.feature_level >= RECOVERY_ADVICE:
        is_outdated = is_known_only_from_backup(state, volume)
        return find_best_recovery_option(
            state, volume, without_node=is_outdated, is_outdated=is_outdated, may_be_empty=True
        )
    if (schedule := next(iter(state.list_backup_schedules(volume.name)), None)) is None:
        return None
    return RecoveryOption(
        kind="files" if schedule.spec.dump is None else "dump",
        schedule=schedule,
        target=schedule.spec.target,
        data_at_s=0.0,
    )
