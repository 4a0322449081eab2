"""Volumes with copies on other nodes (`consensus.model.volume_group`).

A command with `group` and `epoch` is refused if the group no longer has this epoch.
"""

from __future__ import annotations

from msgspec import Struct, field

from consensus.commands.base import Command
from consensus.model.quantity import Memory
from consensus.model.volume_group import HandoverReason, Promotion, StoragePoolReport, VolumePolicy

# -- from users


class SetVolumePolicy(Command, frozen=True):
    """`size`: the volume's new limit, which only the pool can change; 0 for none, and None to leave it."""

    policy: VolumePolicy
    size: Memory | None = None


class BeginHandover(Command, frozen=True):
    """Moves a volume, and those that are mounted with it, to the node `to`. The leader proposes it for drains."""

    volume: str
    to: str
    reason: HandoverReason = "move"


class CancelHandover(Command, frozen=True):
    """Leaves the volume's group on its writer. `since_s` is that of the handover."""

    volume: str
    since_s: float
    problem: str


class PromoteCopy(Command, frozen=True):
    """A user's order to go on with a copy, because the writer is away or has lost the data. "" is the newest copy."""

    volume: str
    node_id: str = ""


# -- from the leader


class GroupPlan(Struct, frozen=True, omit_defaults=True):
    """A group as the leader wants it. `unfenced` says why it needs no fence; "" if it does."""

    volumes: tuple[str, ...]
    mirrors: tuple[str, ...] = ()
    unfenced: str = ""


class ArrangeGroups(Command, frozen=True):
    """Replaces groups of one writer, given with their epochs, by `plans`. Mirrors that are left out are discarded."""

    writer: str
    replaced: dict[str, int]
    plans: tuple[GroupPlan, ...]


class AddReplica(Command, frozen=True):
    """Gives volumes that are mounted together their first replica, on `node_id`, unless a user has set their copies."""

    volumes: tuple[str, ...]
    writer: str
    node_id: str


class DelayReplica(Command, frozen=True):
    """Says why a volume that awaits its first replica gets none. An empty `problem` clears the last one."""

    volume: str
    problem: str


class DelayHandover(Command, frozen=True):
    """Says why the group cannot leave its writer, which drains. With `problem` "", the last reason is void."""

    group: str
    epoch: int
    problem: str


class BeginFailover(Command, frozen=True):
    group: str
    epoch: int


class CancelFailover(Command, frozen=True):
    """The writer is back with its data."""

    group: str
    failover: int


class DelayFailover(Command, frozen=True):
    """Says why no copy is promoted. A person's order lapses with it, so that it has no effect at some later time."""

    group: str
    failover: int
    ordered: bool
    problem: str
    lacks_copy: bool = False


class FinishFailover(Command, frozen=True):
    """Makes a mirror the writer. `engine_names`: by volume, the copies that it has made of a complete round.

    `whole_databases`: with an order, the databases whose received WAL the mirror has said to be complete.
    `snapshots`: by volume, the name of its snapshot in that round.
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
    """The mirror on `node_id` has a complete round of this epoch, or with `current` false no longer has one."""

    group: str
    epoch: int
    node_id: str
    current: bool = True


class SetInSync(Command, frozen=True):
    """Replaces the group's `in_sync` if that still has `version`, so that a delayed command cannot undo a later one."""

    group: str
    epoch: int
    version: int
    node_ids: tuple[str, ...]


class ForgetMirrors(Command, frozen=True):
    """The node has followed the orders to remove the snapshots under `keys`."""

    node_id: str
    keys: tuple[str, ...]


class ReportFence(Command, frozen=True):
    """The writer's kernel enforces leases of the usual length, or it cannot because of `problem`.

    It ends the long lease if `extended_at` is the group's.
    """

    group: str
    epoch: int
    problem: str = ""
    extended_at: int = 0


class ExtendLease(Command, frozen=True):
    """A daemon that is about to restart asks for leases of `seconds` for the groups that it writes."""

    node_id: str
    seconds: float


class BoundLags(Command, frozen=True):
    """Replaces the group's `lag_bounds`. The leader commits it before a lease that would break one of them."""

    group: str
    epoch: int
    bounds: dict[str, float]


class NoteRoom(Command, frozen=True):
    """Says why the group's apps could start on no node but its writer; "" if they could."""

    group: str
    epoch: int
    problem: str


class StopForHandover(Command, frozen=True):
    """The data is nearly at its target, so the group's tasks stop. Refused while a run of a job uses the group."""

    group: str
    epoch: int
    since_s: float


class FinishHandover(Command, frozen=True):
    """`engine_names`: by volume, the target's copies, which have all data. For the reason `pool`, only the new ones."""

    group: str
    epoch: int
    since_s: float
    engine_names: dict[str, str]
