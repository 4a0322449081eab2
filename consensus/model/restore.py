"""The state of stack restores. Every step is replicated, so any leader can finish a restore.

Nodes first fetch the data into new volume copies while the stack keeps serving. Then the stack stops, and a single log
entry, the swap, replaces all volumes, specs and secrets. Nothing changes before the swap. After the swap, the replaced
data is kept so that the restore can be undone.

A restore with `has_only_data` replaces the listed volumes and host paths, and nothing else. `stack recover` is such a
restore, in which each volume has its own source.
"""

import enum
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.migration_record import MigrationRecords
from consensus.model.moment import Moment
from consensus.model.recovery_point import RepositoryAccess
from consensus.model.stack_backup_contents import SealedContents
from consensus.model.stack_deploy import DeployAuthor, DeployFailure, HistoryPosition

KEPT_RESTORES = 5
RestoreKind = Literal["restore", "clone", "test", "rollback", "cluster", "undo"]
VolumeSource = Literal["archive", "dump", "snapshot", "kept", "empty", "replica", "wal"]


class RestoreStatus(enum.StrEnum):
    """The current stage or final result of a restore.

    `fetching`: data is copied while the stack keeps serving. `stopping`: the stack's containers stop. `loading`: host
    paths are replaced, and then only the databases run, to load their dumps. `starting`: all services start, while the
    domains show the maintenance page.
    """

    FETCHING = "fetching"
    STOPPING = "stopping"
    LOADING = "loading"
    STARTING = "starting"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"

    @property
    def is_final(self) -> bool:
        return self in (self.SUCCEEDED, self.FAILED, self.CANCELLED)


class RestoreSource(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The source of a restore's data.

    Attributes:
        stack: the stack's name in the source.
        point: together with `incarnation`, identifies the recovery point; "" for local data.
        at_s: the time of the data.
        access: the backup repository, stored until the restore ends; None to use the backup policy's repository.
        undoes: the number of the restore that this restore undoes.
        salvages: whether damaged files are restored as far as possible instead of failing the restore.
    """

    stack: str
    point: str = ""
    incarnation: str = ""
    at_s: float = 0.0
    access: RepositoryAccess | None = None
    undoes: int = 0
    salvages: bool = False

    def make_restore_command(self) -> tuple[str, ...]:
        """Return the CLI arguments that restore this recovery point."""
        return ("backup", "restore", self.stack, "--point", self.point, *("--salvage",) * self.salvages)


class BackupReference(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The source of one volume or host path, which overrides the restore's `source`.

    Attributes:
        at_s: the time of the data.
        point: together with `incarnation`, identifies a recovery point.
        schedule: the key of a volume's backup schedule, or POLICY_ARCHIVE.
        name: the schedule's backup, or the history in its WAL archive.
    """

    at_s: float
    point: str = ""
    incarnation: str = ""
    schedule: str = ""
    name: str = ""


class VolumeRestore(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The progress of restoring one volume. `name` is the volume's name without its namespace.

    Attributes:
        source: where the data comes from: the recovery point's archive or dump, a local volume, a retained older copy,
            a replica, a WAL archive, or nowhere for an empty volume. `origin` names the local volume or the retained
            copy.
        app: the database that loads the dump, or whose WAL is replayed.
        replays_wal: whether a database also gets the commits that were archived after the recovery point.
        node_id: the destination node; "" until the leader has chosen one.
        engine_name: the container engine's name for the new copy. An attempt that cannot resume gets a new name, so
            that a stale node cannot overwrite anything.
        until_s: the time up to which the WAL was replayed; 0 if none was.
        wal_gap: in a disaster recovery, which archived commits are lost; "" if none are known to be.
        kept_copy: the id of the copy that the swap replaced; "" if the volume had no data.
        keeps: lists of exclude patterns. Live files that any list excludes from backups are carried over into the new
            copy.
        has_kept: whether those files have been carried over, which happens after the stack has stopped.
        required_node: the only node that may get the data; "" for any.
        line: the lineage of the saved data. Like `migrations`, it is set only if the restore has no `contents`.
        migrations: the migration records of the saved data.
    """

    name: str
    source: VolumeSource = "archive"
    origin: str = ""
    size_bytes: int = 0
    app: str = ""
    replays_wal: bool = False
    node_id: str = ""
    pooled: bool = False
    engine_name: str = ""
    attempts: int = 0
    fetched_bytes: int = 0
    is_fetched: bool = False
    is_loaded: bool = False
    until_s: float = 0.0
    kept_copy: str = ""
    keeps: tuple[tuple[str, ...], ...] = ()
    has_kept: bool = False
    backup: BackupReference | None = None
    required_node: str = ""
    line: str = ""
    migrations: MigrationRecords = ()
    wal_gap: str = ""

    @property
    def awaits_excluded_files(self) -> bool:
        return bool(self.keeps) and not self.has_kept

    @property
    def awaits_dump_load(self) -> bool:
        return self.source == "dump" and not self.is_loaded


class PathRestore(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The progress of restoring one host path.

    The path's node applies the new contents after the swap, before the stack starts.

    Attributes:
        token: the unique part of the names of the folders that hold the download and the previous contents.
        origin: for an undo, the `token` of the restore whose previous contents are put back.
        keeps: lists of exclude patterns. Live files that any list excludes from backups are carried over into the
            restored contents.
        lost_node: the node that had the path, if this recovery, or its undo, moves the path away from it.
        former_home: the node on which the stack used the path until the restore moved its home, or "". An undo moves
            the home back.
        volume: the saved volume that has the contents, if the path was a local volume at the recovery point.
    """

    path: str
    node_id: str
    is_file: bool = False
    size_bytes: int = 0
    token: str = ""
    origin: str = ""
    keeps: tuple[tuple[str, ...], ...] = ()
    is_fetched: bool = False
    is_applied: bool = False
    backup: BackupReference | None = None
    lost_node: str = ""
    former_home: str = ""
    volume: str = ""


class Restore(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A restore into the namespace `stack`. Only a stack's newest restore can be in progress.

    Attributes:
        version: incremented on every change to this row, except for progress reports from nodes. A decision based on an
            older version is refused.
        author: None if the cluster started the restore itself.
        contents: the objects to restore, stored until the swap; None if only data is restored.
        previous: the objects that the swap replaced, stored while the restore can be undone.
        lacks_data: whether the stack has no data to run on. If so, it stays stopped even if the restore fails.
        spared: the apps and jobs in the namespace that the restore does not touch. They keep running.
        loaders: the apps that run while dumps are loaded.
        created: the apps and jobs that the swap created. Undoing this restore deletes them.
        is_automatic: whether this is the automatic undo of a restore whose dump failed to load.
        has_stopped: whether the restore has stopped the stack; set from feature level 7 on.
        is_swapping: true only while the swap's log entry is being applied.
        fallback: if a cluster restore has skipped the stack's damaged recovery point, the one to restore instead.
        opens_early: whether the domains serve traffic again before the restore has ended.
        obstacle: why the restored services would be unable to start. The stack keeps serving while this is set.
        step_at_s: when the current stage, or the wait for `obstacle` to clear, began.
        swapped_at_s: the time of the swap; None while nothing has been changed.
        failures: the services that did not start on the restored data.
        position: the restore's position in the stack's history.
        completed: the one-shot services that are not run again when the services start; see `StackContents`.
        paths: the host paths that the user explicitly asked to restore.
        has_only_paths: whether the restore, and therefore also its undo, replaces only host paths.
        has_only_data: whether the restore, and its undo, replace only `volumes` and `paths`. Only the apps and jobs
            that use them, and their dependents, are stopped.
        promotions: the volumes that fail over to a replica before any other volume is placed.
        unrecovered: the lost volumes and host paths for which a recovery found no source.
        swapped_index: see `Moment`.
    """

    stack: str
    number: int = 0
    version: int = 0
    kind: RestoreKind = "restore"
    status: RestoreStatus = RestoreStatus.FETCHING
    author: DeployAuthor | None = None
    source: RestoreSource
    volumes: tuple[VolumeRestore, ...] = ()
    contents: SealedContents | None = None
    previous: SealedContents | None = None
    lacks_data: bool = False
    spared: tuple[str, ...] = ()
    loaders: tuple[str, ...] = ()
    created: tuple[str, ...] = ()
    removes: tuple[str, ...] = ()
    is_automatic: bool = False
    has_stopped: bool = False
    is_swapping: bool = False
    opens_early: bool = False
    obstacle: str = ""
    created_at_s: float = 0.0
    step_at_s: float = 0.0
    swapped_at_s: float | None = None
    finished_at_s: float | None = None
    failures: tuple[DeployFailure, ...] = ()
    message: str = ""
    warnings: tuple[str, ...] = ()
    position: HistoryPosition | None = None
    completed: tuple[str, ...] = ()
    paths: tuple[PathRestore, ...] = ()
    has_only_paths: bool = False
    fallback: RestoreSource | None = None
    has_only_data: bool = False
    promotions: tuple[VolumeRestore, ...] = ()
    unrecovered: tuple[str, ...] = ()
    swapped_index: int = 0

    @property
    def is_recovery(self) -> bool:
        """Whether `stack recover` has started this restore."""
        return (
            bool(self.promotions)
            or any(each.backup for each in self.volumes)
            or any(each.backup for each in self.paths)
        )

    @property
    def points(self) -> set[str]:
        """The IDs of the recovery points that the restore reads."""
        backups = (*(each.backup for each in self.volumes), *(each.backup for each in self.paths))
        return {self.source.point, *(each.point for each in backups if each is not None)} - {""}

    def get_source(self, backup: BackupReference | None) -> RestoreSource:
        """Return the source of a volume or host path that has this `backup`."""
        if backup is None:
            return self.source
        return replace(self.source, point=backup.point, incarnation=backup.incarnation, at_s=backup.at_s)

    @property
    def is_fetched(self) -> bool:
        return all(each.is_fetched for each in self.volumes) and all(each.is_fetched for each in self.paths)

    @property
    def awaits_host_paths(self) -> bool:
        return not all(each.is_applied for each in self.paths)

    @property
    def id(self) -> str:
        return make_restore_id(self.stack, self.number)

    @property
    def is_swapped(self) -> bool:
        return self.swapped_at_s is not None

    @property
    def blocks_containers(self) -> bool:
        """Whether the restore currently prevents the stack's containers from running."""
        return self.lacks_data or self.status in (RestoreStatus.STOPPING, RestoreStatus.LOADING)

    @property
    def closes_domains(self) -> bool:
        return self.blocks_containers or (self.status is RestoreStatus.STARTING and not self.opens_early)

    @property
    def staged_volumes(self) -> list[VolumeRestore]:
        """The volumes whose new copy has not been swapped in yet, and is therefore recorded only in this row."""
        if self.is_swapped or self.status.is_final:
            return []
        return [each for each in self.volumes if each.engine_name and each.source != "kept"]

    def find_volume(self, name: str) -> VolumeRestore | None:
        return next((each for each in self.volumes if each.name == name), None)

    def with_volume(self, volume: VolumeRestore) -> Restore:
        return replace(self, volumes=tuple(volume if each.name == volume.name else each for each in self.volumes))

    def holds(self, name: str) -> bool:
        """Return whether the restore currently prevents this app or job from running. `name` has no namespace."""
        is_loading = self.status is RestoreStatus.LOADING and name in self.loaders
        return self.blocks_containers and name not in self.spared and not is_loading

    @property
    def swap(self) -> Moment:
        return Moment(self.swapped_at_s or 0.0, self.swapped_index)


def make_restore_id(stack: str, number: int) -> str:
    return f"{stack}/{number}"
