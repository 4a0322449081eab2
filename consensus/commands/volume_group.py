"""Raft commands for replicated volumes (`consensus.model.volume_group`).

Volumes that are mounted together form a group, with one writer node and mirrors on other nodes. A command with `group`
and `epoch` is rejected if the group is no longer at that epoch.
"""

from msgspec import Struct, field

from consensus.commands.base import Command
from consensus.model.sizes_and_durations import Memory
from consensus.model.volume_group import HandoverReason, Promotion, StoragePoolReport, VolumePolicy

# -- from users


class SetVolumePolicy(Command, frozen=True):
    """Set a volume's replication policy.

    `size` is the new size limit, which can change only in the storage pool. 0 means no limit, and None leaves it
    unchanged.
    """

    policy: VolumePolicy
    size: Memory | None = None


class BeginHandover(Command, frozen=True):
    """Start moving a volume, and those mounted with it, to the node `to`. The leader also proposes this for drains."""

    volume: str
    to: str
    reason: HandoverReason = "move"


class CancelHandover(Command, frozen=True):
    """Cancel a move, leaving the volume's group on its writer. `since_s` identifies the handover by its start time."""

    volume: str
    since_s: float
    problem: str


class PromoteCopy(Command, frozen=True):
    """Promote a mirror at a user's request, because the writer is unreachable or has lost the data.

    An empty `node_id` selects the mirror with the newest data.
    """

    volume: str
    node_id: str = ""


# -- from the leader


class GroupPlan(Struct, frozen=True, omit_defaults=True):
    """The desired configuration of a volume group.

    `unfenced` says why the group needs no fence (the mechanism that stops a disconnected writer node from writing), or
    is "" if it needs one.
    """

    volumes: tuple[str, ...]
    mirrors: tuple[str, ...] = ()
    unfenced: str = ""


class ArrangeGroups(Command, frozen=True):
    """Replace the groups of one writer node, given with their epochs, with the groups in `plans`.

    Mirrors that `plans` omits are discarded.
    """

    writer: str
    replaced: dict[str, int]
    plans: tuple[GroupPlan, ...]


class AddReplica(Command, frozen=True):
    """Give volumes that are mounted together their first mirror, on `node_id`.

    This does not apply if a user has set their number of copies.
    """

    volumes: tuple[str, ...]
    writer: str
    node_id: str


class DelayReplica(Command, frozen=True):
    """Record why a volume cannot get its first mirror yet. An empty `problem` clears the reason."""

    volume: str
    problem: str


class DelayHandover(Command, frozen=True):
    """Record why a group cannot move off its draining writer. An empty `problem` clears the reason."""

    group: str
    epoch: int
    problem: str


class BeginFailover(Command, frozen=True):
    group: str
    epoch: int


class CancelFailover(Command, frozen=True):
    """Cancel a failover, because the writer is back with its data."""

    group: str
    failover: int


class DelayFailover(Command, frozen=True):
    """Record why no mirror can be promoted.

    This also cancels a user's promotion request, so that it cannot take effect at some later time.
    """

    group: str
    failover: int
    ordered: bool
    problem: str
    lacks_copy: bool = False


class FinishFailover(Command, frozen=True):
    """Complete a failover by making a mirror the writer.

    Attributes:
        engine_names: the copies that the mirror has made from a complete replication round, by volume.
        whole_databases: for a user-requested failover, the databases whose received WAL the mirror reported as
            complete.
        snapshots: the name of each volume's snapshot in that round.
    """

    group: str
    failover: int
    ordered: bool
    engine_names: dict[str, str]
    promotion: Promotion
    whole_databases: tuple[str, ...] = ()
    snapshots: dict[str, str] = field(default_factory=dict)


# -- from nodes


class ReportPool(Command, frozen=True):
    report: StoragePoolReport


class ReportMirror(Command, frozen=True):
    """Record whether the mirror on `node_id` has received a complete copy of the data in this epoch (`current`)."""

    group: str
    epoch: int
    node_id: str
    current: bool = True


class SetInSync(Command, frozen=True):
    """Replace the group's set of in-sync mirrors.

    This applies only if the set still has `version`, so that a delayed command cannot undo a later one.
    """

    group: str
    epoch: int
    version: int
    node_ids: tuple[str, ...]


class ForgetMirrors(Command, frozen=True):
    """Record that a node has removed the mirror snapshots under `keys`, as requested."""

    node_id: str
    keys: tuple[str, ...]


class ReportFence(Command, frozen=True):
    """Record whether the writer node's kernel enforces the write lease at its normal length.

    If it cannot, `problem` says why. The lease is the time for which the node may keep writing without renewal.

    This ends an extended lease if `extended_at` matches the group's.
    """

    group: str
    epoch: int
    problem: str = ""
    extended_at: int = 0


class ExtendLease(Command, frozen=True):
    """Request leases of `seconds` for the groups that a node writes, because its daemon is about to restart."""

    node_id: str
    seconds: float


class BoundLags(Command, frozen=True):
    """Replace the group's `lag_bounds`, the guaranteed maximum replication lag of each mirror.

    The leader commits this before granting a lease that would violate a bound.
    """

    group: str
    epoch: int
    bounds: dict[str, float]


class NoteRoom(Command, frozen=True):
    """Record why the group's apps could not start on any node except its writer, or "" if they could."""

    group: str
    epoch: int
    problem: str


class StopForHandover(Command, frozen=True):
    """Stop the group's tasks for a handover, because the target has nearly all of the data.

    Rejected while a job run uses the group.
    """

    group: str
    epoch: int
    since_s: float


class FinishHandover(Command, frozen=True):
    """Complete a handover by making the target the writer.

    `engine_names` has the target's complete copies, by volume. For a move into the storage pool (reason `pool`), it has
    only the new copies.
    """

    group: str
    epoch: int
    since_s: float
    engine_names: dict[str, str]
