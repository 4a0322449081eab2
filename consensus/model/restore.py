"""The restores of stacks. Each step is replicated, so any leader can finish a restore.

Nodes fetch the data into new copies while the stack keeps serving. Then the stack stops, and one log entry, the swap,
replaces all volumes, specs and secrets. Until the swap nothing has changed; after it, what was replaced is kept.
"""

from __future__ import annotations

import enum
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.recovery_point import RepositoryAccess
from consensus.model.stack_contents import SealedContents
from consensus.model.stack_deploy import DeployAuthor, DeployFailure, HistoryPosition

KEPT_RESTORES = 5
RestoreKind = Literal["restore", "clone", "test", "rollback", "cluster", "undo"]
VolumeSource = Literal["archive", "dump", "snapshot", "kept", "empty"]


class RestoreStatus(enum.StrEnum):
    """The stage of a restore, or its result.

    `fetching`: data is copied while the stack keeps serving. `stopping`: its containers stop. `loading`: host paths are
    replaced, then only databases run, and load their dumps. `starting`: all services start, and domains show the
    maintenance page.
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
    """Where the data comes from.

    Attributes:
        stack: the name that the stack had there.
        point: with `incarnation`, the recovery point; "" for local data.
        at_s: the time of the data.
        access: the repository, until the restore ends; None for that of the backup policy.
        undoes: the number of the restore that this one undoes.
        salvages: whether damaged files are restored as far as possible, instead of failing the restore.
    """

    stack: str
    point: str = ""
    incarnation: str = ""
    at_s: float = 0.0
    access: RepositoryAccess | None = None
    undoes: int = 0
    salvages: bool = False


class VolumeRestore(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The new data of the volume with the bare name `name`.

    Attributes:
        source: the recovery point's archive or dump, the local volume `origin`, the kept copy `origin`, or no data.
        app: the database that loads the dump, or whose WAL is replayed.
        replays_wal: whether a database also gets the commits that were archived after the recovery point.
        node_id: where the data goes; "" until the leader has chosen.
        engine_name: the new copy. An attempt that cannot resume has its own, so an outdated node overwrites nothing.
        until_s: up to when the WAL was replayed; 0 if none was.
        kept_copy: the id of the copy that the swap has replaced; "" if the volume had no data.
        keeps: lists of patterns. The live files that one of them excludes are added to the new copy.
        has_kept: whether that has happened, once the stack had stopped.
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

    @property
    def awaits_excluded(self) -> bool:
        return bool(self.keeps) and not self.has_kept

    @property
    def awaits_load(self) -> bool:
        return self.source == "dump" and not self.is_loaded


class PathRestore(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The new contents of a host path. Its node applies them after the swap, before the stack starts.

    Attributes:
        token: names the folders with the download and with the previous contents.
        origin: for an undo, the `token` of the restore whose previous contents return.
        keeps: as for a volume.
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


class Restore(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A restore into the namespace `stack`. Only the newest one of a stack can be open.

    Attributes:
        version: counts the changes of this row, except the progress of nodes.
            A decision that was made for an older version is refused.
        author: None if the cluster itself has begun it.
        contents: the wanted objects, until the swap; None if only data is restored.
        previous: the objects that the swap has replaced, while it can be undone.
        lacks_data: whether the stack has no data to run on. It then stays stopped, even if the restore fails.
        spared: the apps and jobs of the namespace that the restore does not touch, and that keep running.
        loaders: the apps that run while dumps are loaded.
        created: the apps and jobs that the swap has created. They are the `removes` of its undo.
        is_automatic: whether it is the undo of a restore whose dump did not load.
        has_stopped: whether it has stopped the stack; from level 7.
        is_swapping: true only within the log entry of the swap.
        opens_early: whether the domains are open before the restore has ended.
        obstacle: why the restored services could not start, so that the stack keeps serving for now.
        step_at_s: when the present stage, or the wait for an obstacle, began.
        swapped_at_s: None as long as nothing has changed.
        failures: the services that did not start on the restored data.
        position: in the stack's history.
        completed: the one-shots that do not run when the services start; see `StackContents`.
        paths: the host paths that a person has named.
        has_only_paths: whether it replaces nothing else, so that neither does its undo.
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

    @property
    def is_fetched(self) -> bool:
        return all(each.is_fetched for each in self.volumes) and all(each.is_fetched for each in self.paths)

    @property
    def awaits_paths(self) -> bool:
        return not all(each.is_applied for each in self.paths)

    @property
    def id(self) -> str:
        return make_restore_id(self.stack, self.number)

    @property
    def is_swapped(self) -> bool:
        return self.swapped_at_s is not None

    @property
    def is_holding(self) -> bool:
        """Whether it keeps the stack's containers from running."""
        return self.lacks_data or self.status in (RestoreStatus.STOPPING, RestoreStatus.LOADING)

    @property
    def closes_domains(self) -> bool:
        return self.is_holding or (self.status is RestoreStatus.STARTING and not self.opens_early)

    @property
    def staged_volumes(self) -> list[VolumeRestore]:
        """The volumes with a new copy of which only this row has a record."""
        if self.is_swapped or self.status.is_final:
            return []
        return [each for each in self.volumes if each.engine_name and each.source != "kept"]

    def find_volume(self, name: str) -> VolumeRestore | None:
        return next((each for each in self.volumes if each.name == name), None)

    def with_volume(self, volume: VolumeRestore) -> Restore:
        return replace(self, volumes=tuple(volume if each.name == volume.name else each for each in self.volumes))

    def holds(self, name: str) -> bool:
        """Return whether the app or job with this bare name must not run now."""
        is_loading = self.status is RestoreStatus.LOADING and name in self.loaders
        return self.is_holding and name not in self.spared and not is_loading


def make_restore_id(stack: str, number: int) -> str:
    return f"{stack}/{number}"
