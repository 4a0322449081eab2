"""Raft commands for volumes and the copies of their data on nodes (`consensus.model.volume_copies`).

A volume's live copy holds its current data. A kept copy is older data that is retained, for example for undo.
`engine_name` is a copy's volume name in the container engine.
"""

from consensus.commands.base import Command
from consensus.model.migration_record import MigrationRecords
from consensus.model.mount_source import MountSource, Separation
from consensus.model.ownership import Person
from consensus.model.volume import Volume
from consensus.model.volume_copies import Comparison, CopyName, DumpLoad, FoundCopy
from consensus.model.volume_group import VolumePolicy


class CreateVolume(Command, frozen=True):
    """Create a volume.

    `engine_name` is the copy that a clone or snapshot already has on its node. The `volume` field of `policy` is
    ignored. Without a policy, the volume gets the cluster's defaults.
    """

    volume: Volume
    engine_name: str = ""
    policy: VolumePolicy | None = None


class SealMountOptions(Command, frozen=True):
    """Replace the plaintext passwords that an earlier version stored in mount options with `options_sealed`.

    Rejected unless the volume is the one that was created at `created_at_s`.
    """

    name: str
    created_at_s: float
    options_sealed: bytes


class RecordSources(Command, frozen=True):
    """Record the sources that a stack mounts, by the unqualified names of their volumes. A named volume has none.

    Missing volumes are skipped. If the sources were `is_derived` from stored files, so are volumes that have a record.
    `embedded` replaces `StackState.embedded_sources`, unless it is None.
    """

    stack: str
    sources: dict[str, tuple[MountSource, ...]]
    is_derived: bool = False
    embedded: tuple[MountSource, ...] | None = None


class BindSource(Command, frozen=True):
    """Make a path in a volume the home of a source of the volume's stack, at a user's request."""

    name: str
    source: str
    sub_path: str = ""


class SeparateSource(Command, frozen=True):
    """Record a user's decision that a source does not get a volume's data."""

    name: str
    separation: Separation


class ShareVolume(Command, frozen=True, kw_only=True):
    """Make the directory `path` of a node, which has received a local volume's files, that volume's data.

    Rejected unless `operation` still holds the volume's tasks, and `copied` is still the engine name of its data, which
    is retained. `parts` are the mounted paths in the directory. Backups read it on behalf of `person`.
    """

    name: str
    operation: str
    copied: str
    node_id: str
    path: str
    parts: tuple[str, ...]
    person: Person


class BindVolume(Command, frozen=True):
    """Record that a local volume's data is now on `node_id`, in the copy `engine_name`.

    Rejected if the data is no longer on the node `expected`, or while a task uses the volume. The previous copy is
    retained, unless the data was `moved` from it. With a `cause` (`Undo.cause`), it is retained so that this request
    can be undone. A hostpath volume has no copies, and is only assigned to the node.

    `migrations` are the records that came with the new data. A move keeps the volume's own.
    """

    name: str
    expected: str | None
    node_id: str
    engine_name: str = ""
    moved: bool = False
    cause: str = ""
    migrations: MigrationRecords = ()


class DeleteVolume(Command, frozen=True):
    """Delete a volume and discard its data. Data on an unreachable node is retained."""

    name: str
    force: bool = False


class ResetVolume(Command, frozen=True):
    """Reset a volume to empty at a user's request, because its data is missing or its node is unreachable."""

    name: str


class RestoreKeptCopy(Command, frozen=True):
    """Make a retained copy the data of `volume`, and retain the volume's current data.

    `volume` is an unqualified name in the copy's namespace. It is created if it does not exist.
    """

    copy_id: str
    volume: str


class DeleteKeptCopy(Command, frozen=True):
    copy_id: str


class ReportComparisons(Command, frozen=True):
    """Record how the retained copies on a former writer node differ from the data that replaced them.

    `comparisons` is keyed by copy id.
    """

    node_id: str
    comparisons: dict[str, Comparison]


class KeepForUndo(Command, frozen=True, kw_only=True):
    """Record `engine_name` as an undo copy of the live copy `source`, which a node is about to change.

    `cause`, `is_sync` and `is_partial` describe the change; see the fields of `Undo`. Rejected if `source` is not the
    live copy.
    """

    volume: str
    node_id: str
    source: str
    engine_name: str
    cause: str
    is_sync: bool = False
    is_partial: bool = False


class UndoVolume(Command, frozen=True):
    """Restore a volume from the retained copy `copy_id`, and restart its apps. The current data is retained."""

    name: str
    copy_id: str


class ExpireKeptCopy(Command, frozen=True):
    """Discard an undo copy or a redundant copy. Proposed by the leader, and rejected for any other copy."""

    copy_id: str


class ClaimCopy(Command, frozen=True):
    """Create the record for a volume's copy on a node where the cluster has none recorded.

    `engine_name` is the copy that the node has from before feature level 4, or "" if it has none.
    """

    volume: str
    node_id: str
    engine_name: str = ""


class RenewCopy(Command, frozen=True):
    """Record that a node is about to overwrite a live copy's contents.

    The new data then counts as unrelated to the old data.

    Rejected if the copy is not live. With `load`, an app replaces the contents by loading a dump, and the volume does
    not move until `EndDumpLoad`.
    """

    volume: str
    node_id: str
    engine_name: str
    load: DumpLoad | None = None


class EndDumpLoad(Command, frozen=True):
    """Record that loading a dump into the live copy `engine_name` has ended.

    Unless `is_whole` is set, the old data is restored. `migrations` are the records of the dump, and are None if the
    load has failed.
    """

    volume: str
    node_id: str
    engine_name: str
    is_whole: bool
    migrations: MigrationRecords | None = None


class ReportReversion(Command, frozen=True):
    """Record that a node's disk reverted to an earlier state, as `evidence` shows.

    From then on, the data of its volumes counts as unrelated to their earlier data.
    """

    node_id: str
    evidence: str


class RecordUpdateSnapshot(Command, frozen=True):
    """Record that a node has taken the requested snapshot `name` of `volume`, or has failed with `problem`.

    If both `engine_name` and `problem` are empty, the snapshot is no longer needed.
    """

    volume: str
    name: str
    node_id: str
    engine_name: str = ""
    problem: str = ""


class ReportCopies(Command, frozen=True):
    """Record how the volumes in a node's container engine differ from the cluster's records.

    Attributes:
        present: live copies that exist.
        absent: copies of any kind that do not exist.
    """

    node_id: str
    present: tuple[CopyName, ...] = ()
    absent: tuple[CopyName, ...] = ()
    found: tuple[FoundCopy, ...] = ()
