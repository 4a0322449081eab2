"""Volumes, and the copies of their data (`consensus.model.copy_record`)."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.copy_record import Comparison, CopyName, DumpLoad, FoundCopy
from consensus.model.volume import Volume
from consensus.model.volume_group import VolumePolicy


class CreateVolume(Command, frozen=True):
    """`engine_name`: the copy that a clone or a snapshot has on its node already.

    The `volume` of `policy` is ignored. Without a policy, the volume gets the cluster's defaults.
    """

    volume: Volume
    engine_name: str = ""
    policy: VolumePolicy | None = None


class SealMountOptions(Command, frozen=True):
    """Replaces the passwords that an earlier version has stored in a volume's mount options by `options_sealed`.

    Refused unless the volume is the one that was created at `created_at_s`.
    """

    name: str
    created_at_s: float
    options_sealed: bytes


class BindVolume(Command, frozen=True):
    """Records that a local volume's data is now on `node_id`, in the copy `engine_name`.

    Refused if the data is no longer on `expected`, or while a task uses the volume. The previous copy is kept, unless
    the data was `moved` from it. With a `cause` (`Undo.cause`), it is kept to undo that order.
    """

    name: str
    expected: str | None
    node_id: str
    engine_name: str = ""
    moved: bool = False
    cause: str = ""


class DeleteVolume(Command, frozen=True):
    """Deletes a volume, and discards its data. Data on a node that is away is kept."""

    name: str
    force: bool = False


class ResetVolume(Command, frozen=True):
    """A user's order to go on with an empty volume, because its data is missing or its node is away."""

    name: str


class RestoreKeptCopy(Command, frozen=True):
    """Makes a kept copy the data of `volume`, a bare name in the copy's namespace. The volume's present data is kept.

    A volume that does not exist is created.
    """

    copy_id: str
    volume: str


class DeleteKeptCopy(Command, frozen=True):
    copy_id: str


class ReportComparisons(Command, frozen=True):
    """A former writer has compared its kept copies, by id, with the data that took over."""

    node_id: str
    comparisons: dict[str, Comparison]


class KeepForUndo(Command, frozen=True, kw_only=True):
    """A node has made `engine_name`, a copy of the volume's live copy `source`, which it is about to change.

    `cause`, `is_sync` and `is_partial` are those of `Undo`. Refused if `source` is not live.
    """

    volume: str
    node_id: str
    source: str
    engine_name: str
    cause: str
    is_sync: bool = False
    is_partial: bool = False


class UndoVolume(Command, frozen=True):
    """Gives a volume the kept copy `copy_id` back, and restarts its apps with it. Its present data is kept in turn."""

    name: str
    copy_id: str


class ExpireKeptCopy(Command, frozen=True):
    """The leader's decision that a copy for an undo, or a redundant one, may go. Refused for all other copies."""

    copy_id: str


class ClaimCopy(Command, frozen=True):
    """A node asks for the record of a volume's copy, of which the cluster has none there.

    `engine_name` is the copy that the node has from before feature level 4, or "" if it has none.
    """

    volume: str
    node_id: str
    engine_name: str = ""


class RenewCopy(Command, frozen=True):
    """A node is about to replace the contents of a live copy, which begins a new line. Refused if it is not live.

    With `load`, an app replaces them, and the volume does not move until EndDumpLoad.
    """

    volume: str
    node_id: str
    engine_name: str
    load: DumpLoad | None = None


class EndDumpLoad(Command, frozen=True):
    """The load of a dump into the live copy `engine_name` has ended. Unless `is_whole`, its old data returns."""

    volume: str
    node_id: str
    engine_name: str
    is_whole: bool


class ReportReversion(Command, frozen=True):
    """A node's disk went back to an earlier state, as `evidence` shows. Its volumes' data begins new lines."""

    node_id: str
    evidence: str


class RecordUpdateSnapshot(Command, frozen=True):
    """A node has taken the due snapshot `name` of `volume`, or has failed to with `problem`.

    Without `engine_name` and `problem`, none is needed any more.
    """

    volume: str
    name: str
    node_id: str
    engine_name: str = ""
    problem: str = ""


class ReportCopies(Command, frozen=True):
    """What a node's engine has, as far as it differs from the records.

    Attributes:
        present: live copies that exist.
        absent: copies of any kind that do not.
    """

    node_id: str
    present: tuple[CopyName, ...] = ()
    absent: tuple[CopyName, ...] = ()
    found: tuple[FoundCopy, ...] = ()
