"""Records of the physical copies of local volumes. Each copy is a volume in a node's container engine.

Read-only copies that replicate from a writer are mirrors, and are recorded in volume_group.py instead. A copy recorded
here is in one of three states:

    live: containers on its node mount it. A volume has one live copy, or one per node for a global app.
    kept: no longer mounted, but retained until a user restores or deletes it. It expires automatically only if it
        exists just to undo a user's operation (`Undo`), or if a failover had replicated all of it.
    discarded: its node may remove it, because a user deleted it or its data has moved to another node.

A copy is identified by its volume name in the engine. Names are never reused, so a copy that has vanished is never
mistaken for a new one. Before feature level 4, the name was derived only from cluster, node and volume; those copies
keep their names.
"""

import hashlib
from typing import Literal

from msgspec import Struct

from consensus.model.migration_record import MigrationRecords
from consensus.model.namespace import flatten_reference

_MAX_STEM_LENGTH = 110
"""The maximum length of a name without its hash suffix. The process engine allows 128 characters in all."""
_POOLED_PREFIX = "hivemind_pool-"
"""The name prefix of copies in a storage pool. All other names begin with ``hivemind-``."""

KeptReason = Literal[
    "replaced", "deleted", "moved", "failed_over", "unknown", "former_node", "former_cluster", "newer", "site_files"
]
REASONS: dict[KeptReason, str] = {
    "replaced": "the volume got other data",
    "deleted": "the volume was deleted while the node was away",
    "moved": "the volume was moved, but this copy may have changed since",
    "failed_over": "the volume went on with a copy on another node, and this one may have newer data",
    "unknown": "the cluster has no record of it",
    "former_node": "the machine had it as another node",
    "former_cluster": "the machine had it before the cluster was restored from a backup",
    "newer": "the disk of the volume's node went back to an earlier state, and this copy has the newer data",
    "site_files": "a PHP site wrote these files outside its volumes, and its container was removed",
}
SITE_FILES_SUFFIX = "-site-files"
"""Follows a service's name in the volume name of a copy with the reason `site_files`. No such volume need exist."""


def make_legacy_engine_name(cluster_id: str, node_id: str, volume: str) -> str:
    """Return the engine volume name used below feature level 4.

    These names can collide: node `a-b` with volume `c` gets the same name as node `a` with volume `b-c`.
    """
    return f"hivemind-{cluster_id[:12]}-{node_id}-{flatten_reference(volume)}"


def make_unique_engine_name(cluster_id: str, node_id: str, volume: str, seed: str, *, pooled: bool = False) -> str:
    """Return the engine volume name for a new copy. Different arguments give different names, even ignoring case."""
    digest = hashlib.sha256("\0".join((cluster_id, node_id, volume, seed)).encode()).hexdigest()[:16]
    stem = make_legacy_engine_name(cluster_id, node_id, volume)
    if pooled:
        stem = _POOLED_PREFIX + stem.removeprefix("hivemind-")
    return f"{stem[:_MAX_STEM_LENGTH]}-{digest}"


def is_pooled(engine_name: str) -> bool:
    """Whether the copy with this name is in its node's storage pool."""
    return engine_name.startswith(_POOLED_PREFIX)


def live_copy_id(volume: str, node_id: str) -> str:
    return f"{volume}@{node_id}"


def copy_id(engine_name: str) -> str:
    """Return the ID of a retained or discarded copy. Nodes that share an engine compute the same ID."""
    return hashlib.sha256(engine_name.encode()).hexdigest()[:12]


class DumpLoad(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A database dump that is being restored into `app` (an unqualified name).

    The record survives a restart of the daemon that loads the dump.

    Attributes:
        preset: the preset whose commands load the dump; "" for a user's own commands.
        undo_id: the retained copy with the previous data; "" if there was no space for one.
    """

    backup: str
    app: str
    preset: str = ""
    undo_id: str = ""

    @property
    def is_atomic(self) -> bool:
        """Whether an interrupted load leaves the database with either all of its old data or all of its new data."""
        return self.preset in ("postgres", "redis")


class LiveCopy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The copy that containers on `node_id` get when they mount `volume`.

    Attributes:
        engine_name: the volume's name in the container engine; "" if no engine volume can be this copy.
        line: the lineage ID of the data. A move preserves it, and a restore or a reset starts a new lineage. Backups
            record it. It is "" for data from before feature level 4.
        status: `new` until the node has created the copy, which it may do only in this state. Containers start only on
            a copy that is `present`. It is `missing` while the node cannot find it.
    """

    id: str
    volume: str
    node_id: str
    engine_name: str
    line: str = ""
    status: Literal["new", "present", "missing"]
    load: DumpLoad | None = None


class CopySize(Struct, frozen=True):
    """The size and file count of a copy. `changed_at_s` is its latest modification time, in Unix seconds."""

    size_bytes: int
    files: int
    changed_at_s: float


class Undo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The user operation that replaced a volume's data, and that a retained copy can undo.

    Attributes:
        cause: a description of the operation, such as "the rollback to snapshot monday".
        index: the operation's Raft log index. `volume undo` uses the copy with the highest index, and never one with 0.
        expires: whether the copy is deleted after `volumes.undo_s`. A copy whose data no user had a chance to inspect
            does not expire.
        is_sync: whether the operation synchronized a project folder into the volume during a deploy. Such syncs are
            frequent, so a new undo copy from a sync displaces only the undo copies of earlier syncs.
        is_partial: whether the copy has only the files that the operation changed. It never becomes a volume's data.
    """

    cause: str
    index: int = 0
    expires: bool = True
    is_sync: bool = False
    is_partial: bool = False


class Comparison(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The number of files that differ between a former writer node's data and the replica that took over in a failover.

    Attributes:
        missing: the number of files that only the former writer has.
        is_identical: whether all files were compared, and none ever differed.
        problem: why the comparison could not be made.
    """

    missing: int = 0
    modified: int = 0
    deleted: int = 0
    is_identical: bool = False
    problem: str = ""

    @property
    def may_have_unreplicated_changes(self) -> bool:
        return bool(self.missing or self.modified or self.deleted or self.problem)


class FailoverBaseline(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state of the data at a failover, against which the former writer's retained copy is compared.

    Attributes:
        key, snapshot: identify the replicated snapshot that the new writer started from.
        line: the `LiveCopy.line` of the volume after the failover.
        databases: the data directories of the databases that lost no acknowledged commit. They are not compared.
        kept_responses: whether the promoted mirror had every write that was acknowledged on a route with
            `durable_responses`; from feature level 7.
    """

    key: str
    snapshot: str
    line: str
    databases: tuple[str, ...] = ()
    kept_responses: bool = False


class KeptCopy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A retained copy: former data of `volume` that is no longer mounted. The volume may have been deleted.

    Attributes:
        found: whether the node has reported the copy. Until then the cluster only expects it to be there.
        size: None until the copy is found, and if the daemon cannot read the engine's files.
        comparison: the result of comparing the copy with `base`; None until the node has done so.
        migrations: the volume's `migrations` when the copy was replaced.
        kept_index: see `Moment`.
    """

    id: str
    volume: str
    namespace: str
    node_id: str
    engine_name: str
    reason: KeptReason
    kept_at_s: float
    found: bool = False
    size: CopySize | None = None
    undo: Undo | None = None
    base: FailoverBaseline | None = None
    comparison: Comparison | None = None
    migrations: MigrationRecords = ()
    kept_index: int = 0

    @property
    def is_partial(self) -> bool:
        return self.undo is not None and self.undo.is_partial

    @property
    def expires(self) -> bool:
        is_redundant = self.comparison is not None and self.comparison.is_identical
        return is_redundant or (self.undo is not None and self.undo.expires)


class DiscardedCopy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A request for a node to remove a copy. The row stays until the node reports that the copy is gone.

    `moved` is true if the request comes from a volume move and not from a user. The node then removes the copy only if
    it has transferred all of it and knows that nothing has written to it since.
    """

    id: str
    volume: str
    namespace: str
    node_id: str
    engine_name: str
    moved: bool = False


class CopyName(Struct, frozen=True):
    """Identifies a copy of `volume` in a node's report."""

    volume: str
    engine_name: str


class FoundCopy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A copy that a node has found, and that is neither live nor discarded.

    `ownership` is the ID of the namespace's ownership that created the copy, or "" if it has no such label.
    """

    volume: str
    namespace: str
    engine_name: str
    reason: KeptReason
    size: CopySize | None = None
    ownership: str = ""
