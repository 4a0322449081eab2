"""The records of the copies of local volumes' data that are volumes of a node's engine.

The read-only copies that follow a writer are mirrors: see volume_group.py.

live        containers on its node mount it. A volume has one, and one more for each further node of a global app.
kept        nothing mounts it any more, and no user has deleted it. It stays until a user restores or deletes it,
            unless it is only there to undo a user's order (`Undo`), or a failover has replicated all of it.
discarded   its node may remove it: a user has deleted it, or its data has moved to another node.

The engine's name of a copy is its identity. A name is given once, so a copy that has vanished is never mistaken for a
new one. Versions before feature level 4 derived the name from cluster, node and volume alone; such copies keep it.
"""

from __future__ import annotations

import hashlib
from typing import Literal

from msgspec import Struct

from consensus.model.namespace import word

_LONGEST_STEM = 110
"""The process engine takes names of up to 128 characters."""
_POOLED = "hivemind_pool-"
"""All other names begin with ``hivemind-``."""

KeptReason = Literal["replaced", "deleted", "moved", "failed_over", "unknown", "former_node", "former_cluster", "newer"]
REASONS: dict[KeptReason, str] = {
    "replaced": "the volume got other data",
    "deleted": "the volume was deleted while the node was away",
    "moved": "the volume was moved, but this copy may have changed since",
    "failed_over": "the volume went on with a copy on another node, and this one may have newer data",
    "unknown": "the cluster has no record of it",
    "former_node": "the machine had it as another node",
    "former_cluster": "the machine had it before the cluster was restored from a backup",
    "newer": "the disk of the volume's node went back to an earlier state, and this copy has the newer data",
}


def legacy_name(cluster_id: str, node_id: str, volume: str) -> str:
    """The engine's name for a volume below feature level 4. Node `a-b` with `c` and node `a` with `b-c` collide."""
    return f"hivemind-{cluster_id[:12]}-{node_id}-{word(volume)}"


def unique_name(cluster_id: str, node_id: str, volume: str, seed: str, *, pooled: bool = False) -> str:
    """The engine's name for a new copy. It differs if any argument differs, also where case is ignored."""
    digest = hashlib.sha256("\0".join((cluster_id, node_id, volume, seed)).encode()).hexdigest()[:16]
    stem = legacy_name(cluster_id, node_id, volume)
    if pooled:
        stem = _POOLED + stem.removeprefix("hivemind-")
    return f"{stem[:_LONGEST_STEM]}-{digest}"


def is_pooled(engine_name: str) -> bool:
    """Whether the copy with this name is in its node's storage pool."""
    return engine_name.startswith(_POOLED)


def live_id(volume: str, node_id: str) -> str:
    return f"{volume}@{node_id}"


def copy_id(engine_name: str) -> str:
    """The id of a kept or discarded copy. Nodes that share an engine arrive at the same one."""
    return hashlib.sha256(engine_name.encode()).hexdigest()[:12]


class DumpLoad(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A dump that is being loaded in the app `app`, a bare name. The record outlasts the daemon that loads it.

    Attributes:
        preset: the commands that load it; "" for a user's own.
        undo_id: the kept copy with the data from before; "" if there was no room for one.
    """

    backup: str
    app: str
    preset: str = ""
    undo_id: str = ""

    @property
    def is_atomic(self) -> bool:
        """Whether the database has either all of its old or all of its new data, wherever the load ends."""
        return self.preset in ("postgres", "redis")


class LiveCopy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The data that containers on `node_id` get when they mount `volume`.

    Attributes:
        engine_name: "" if no volume of the engine can be this copy.
        line: names the history of the data, which a move continues, and a restore or a reset begins anew. Backups
            carry it. It is "" for data from before feature level 4.
        status: `new` until the node has created the copy; only then may it do so. Containers start only on a copy that
            is `present`. It is `missing` while the node does not find it.
    """

    id: str
    volume: str
    node_id: str
    engine_name: str
    line: str = ""
    status: Literal["new", "present", "missing"]
    load: DumpLoad | None = None


class CopySize(Struct, frozen=True):
    """The contents of a copy. `changed_at_s` is the newest modification in it, in Unix seconds."""

    size_bytes: int
    files: int
    changed_at_s: float


class Undo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The order of a user that has replaced the data of a kept copy.

    Attributes:
        cause: the order, as in "the rollback to snapshot monday".
        index: the log index of the order; `volume undo` takes the highest. 0 if it must not take this copy.
        expires: whether the copy is deleted after `volumes.undo_s`. One that nobody could look at does not expire.
        is_sync: whether the order was a deploy of a folder. Those are frequent, so they push out only each other.
        is_partial: whether the copy has only the files that the order changed. It never becomes a volume's data.
    """

    cause: str
    index: int = 0
    expires: bool = True
    is_sync: bool = False
    is_partial: bool = False


class Comparison(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The numbers of files by which a former writer's data differs from the replica that took over.

    Attributes:
        missing: files that only the former writer has.
        is_identical: whether all files were compared, and none ever differed.
        problem: why nothing is known.
    """

    missing: int = 0
    modified: int = 0
    deleted: int = 0
    is_identical: bool = False
    problem: str = ""

    @property
    def may_be_newer(self) -> bool:
        return bool(self.missing or self.modified or self.deleted or self.problem)


class FailoverBase(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The data with which a replica took over from a kept copy.

    Attributes:
        key, snapshot: name the promoted snapshot among the rounds of the former writer.
        line: the `LiveCopy.line` of the volume after the failover.
        databases: the data directories of the databases that lost no acknowledged commit. They are not compared.
        kept_responses: whether the replica had every write that a durable response acknowledged; from level 7.
    """

    key: str
    snapshot: str
    line: str
    databases: tuple[str, ...] = ()
    kept_responses: bool = False


class KeptCopy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Data that was once that of `volume`, which may no longer exist.

    Attributes:
        found: whether the node has reported the copy. Until then the cluster only expects it there.
        size: None until it is found, and if the daemon cannot read the engine's files.
        comparison: with `base`; None until the node has made it.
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
    base: FailoverBase | None = None
    comparison: Comparison | None = None

    @property
    def is_partial(self) -> bool:
        return self.undo is not None and self.undo.is_partial

    @property
    def expires(self) -> bool:
        is_redundant = self.comparison is not None and self.comparison.is_identical
        return is_redundant or (self.undo is not None and self.undo.expires)


class DiscardedCopy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The order to remove a copy. The row stays until the node reports that the copy is gone.

    `moved`: no user gave the order, so the node follows it only if it has sent the whole copy and knows that nothing
    has written to it since.
    """

    id: str
    volume: str
    namespace: str
    node_id: str
    engine_name: str
    moved: bool = False


class CopyName(Struct, frozen=True):
    """A copy of `volume` in a node's report."""

    volume: str
    engine_name: str


class FoundCopy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A copy that a node has, and that is neither live nor to be removed."""

    volume: str
    namespace: str
    engine_name: str
    reason: KeptReason
    size: CopySize | None = None
