"""Volumes with copies on other nodes.

policy    what users ask for a volume
group     the volumes that are mounted together. They have one writer, are copied at one instant, and move together.
mirror    a read-only copy of a group on another node; copy_record.py has the other kinds of copy
round     the snapshots of a group at one instant, which the writer sends to its mirrors. The state has no rounds.
epoch     the log index at which a group got its writer, volumes or fence. Mirrors refuse rounds of other epochs.
handover  a planned move, which loses nothing
failover  the promotion of a mirror after the loss of the writer
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct

from consensus.model.quantity import Duration, duration_s, unreadable

MOST_COPIES = 9
LONGEST_MAX_LOSS_S = 365 * 86400.0
SYNC_INTERVAL_S = 2.0
"""The default and shortest time between rounds. Those of all groups begin at its multiples, and so share commits."""
LEASE_S = 10.0
"""How long the containers of an armed group pass packets after their node has asked the leader."""
RENEW_S = 1.0
"""The period of the writer's requests for a lease."""
CLOCK_RATIO = 1.02
"""How much faster another node's clock may run than the writer's."""
LONGEST_LEASE_S = 3600.0
LEAST_NODES_TO_FENCE = 3
"""With fewer nodes only one votes, and a fence would stop the writer whenever that node is down."""

Fence = Literal["off", "wanted", "armed"]
HandoverReason = Literal["move", "drain", "shutdown", "pool"]


class VolumePolicy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What users ask for a local volume. A volume without a row has the defaults.

    Attributes:
        copies: the number of nodes with the data, including the writer.
        pooled: whether the data belongs in the storage pool although it has no further copies.
        max_loss_s: the greatest lag of a copy that is promoted without a person's order.
        sync_interval_s: the time between rounds. Half of `max_loss_s` is left for the transfer.
        auto_copies: whether Hivemind chose `copies`. The leader then adds a replica once the cluster is large enough.
        growth_problem: why the leader has not added that replica.
    """

    volume: str
    copies: int = 1
    pooled: bool = False
    max_loss_s: float = 60.0
    failover: Literal["auto", "manual"] = "auto"
    auto_copies: bool = False
    growth_problem: str = ""
    sync_interval_s: float = SYNC_INTERVAL_S

    @property
    def max_sync_interval_s(self) -> float:
        return max(SYNC_INTERVAL_S, self.max_loss_s / 2)

    @property
    def awaits_replica(self) -> bool:
        return self.auto_copies and self.pooled and self.copies == 1

    @property
    def needs_pool(self) -> bool:
        return self.pooled or self.copies > 1

    def problems(self) -> Iterator[tuple[str, str]]:
        """The errors that the types cannot catch, as pairs of field and message."""
        if not 1 <= self.copies <= MOST_COPIES:
            yield "copies", f"expected a whole number from 1 to {MOST_COPIES}, got {self.copies}"
        if not 0 < self.max_loss_s <= LONGEST_MAX_LOSS_S:
            yield "max_loss", f"expected a duration above 0 and up to a year, got {self.max_loss_s:g} s"
        elif not SYNC_INTERVAL_S <= self.sync_interval_s <= self.max_sync_interval_s:
            limits = f"at least {SYNC_INTERVAL_S:g} s and at most half of max_loss ({self.max_loss_s:g} s)"
            yield "sync_interval", f"expected {limits}, got {self.sync_interval_s:g} s"


class PolicyRequest(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A local volume's replication and failover settings. Omitted fields use the cluster's defaults.

    Attributes:
        copies: how many nodes have the data, including the writer.
        pooled: uses the storage pool even without replication.
        max_loss: the maximum replication lag for an automatic failover.
        failover: ``manual`` requires a user to promote a copy.
        sync_interval: how often changes are replicated, from 2 s (the default) to half of `max_loss`.
    """

    copies: Annotated[int, Meta(ge=1, le=MOST_COPIES)] | None = None
    pooled: bool | None = None
    max_loss: Duration | None = None
    failover: Literal["auto", "manual"] | None = None
    sync_interval: Duration | None = None

    def apply_to(self, policy: VolumePolicy) -> VolumePolicy:
        """Return `policy` with the fields that are given. Raises ValueError for an unreadable duration."""
        return VolumePolicy(
            volume=policy.volume,
            copies=self.copies or policy.copies,
            pooled=policy.pooled if self.pooled is None else self.pooled,
            max_loss_s=policy.max_loss_s if self.max_loss is None else duration_s(self.max_loss),
            failover=self.failover or policy.failover,
            auto_copies=policy.auto_copies and self.copies is None,
            growth_problem=policy.growth_problem if self.copies is None else "",
            sync_interval_s=policy.sync_interval_s if self.sync_interval is None else duration_s(self.sync_interval),
        )

    def problems(self) -> Iterator[tuple[str, str]]:
        """The errors that the types cannot catch, as pairs of field and message."""
        # Without `max_loss`, the volume's present one limits the interval.
        base = VolumePolicy(volume="", max_loss_s=LONGEST_MAX_LOSS_S)
        yield from list(self.list_unreadable()) or self.apply_to(base).problems()

    def list_unreadable(self) -> Iterator[tuple[str, str]]:
        for field, value in (("max_loss", self.max_loss), ("sync_interval", self.sync_interval)):
            if value is not None:
                yield from unreadable(field, duration_s, value)


class DamagedVolume(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """`files`: some of `count` unreadable files, in printable form. `problem`: why the last rebuild failed."""

    files: tuple[str, ...]
    count: int
    problem: str = ""


class PoolDamage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a node has found after errors of its pool.

    Attributes:
        volumes: its damaged live data and mirrors, by volume.
        errors_in: the pool's path, if it has errors that no volume explains.
    """

    volumes: dict[str, DamagedVolume] = {}
    errors_in: str = ""


class StoragePoolReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Whether a node can have a storage pool, which it makes when a volume first needs it.

    Attributes:
        kind: a directory of a btrfs file system, or a file on a loop device.
        problem: why the node cannot have a pool; "" if it can.
        has_failed: whether the node has a pool, which does not mount or takes no writes.
    """

    node_id: str
    kind: Literal["", "path", "file"] = ""
    problem: str = ""
    has_failed: bool = False
    damage: PoolDamage | None = None


class Mirror(Struct, frozen=True, omit_defaults=True):
    """`current`: whether the node has had a complete round of the group's epoch. It says nothing about the lag."""

    node_id: str
    current: bool = False


class InSync(Struct, frozen=True):
    """The mirrors that have every write which a durable response has acknowledged. It counts only in its `epoch`."""

    epoch: int
    version: int
    node_ids: tuple[str, ...]


class Handover(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A planned move of a group.

    Attributes:
        to: the next writer. For the reason `pool` it is the present one, which moves the data into its pool.
        stage: the apps run while the data is `copying`. From `stopping` on, no task of the group gets a node.
    """

    to: str
    reason: HandoverReason
    since_s: float
    stage: Literal["copying", "stopping"] = "copying"


class Setback(Struct, frozen=True, kw_only=True):
    """Why the last handover was given up, or with `to` "", why none can begin. `at_s` is Unix time."""

    to: str
    reason: HandoverReason
    problem: str
    at_s: float


class Failover(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The writer is lost, and gets no further lease.

    Attributes:
        id: the log index at which it began.
        ordered: whether a person has accepted the loss, however large.
        to: the node that the person chose; "" for the newest copy.
        problem: why no copy is promoted; "" while the leader waits for the end of the lease, or works on it.
        lacks_copy: whether no node within reach has a complete copy, so that an order would not help either.
    """

    id: int
    since_s: float
    ordered: bool = False
    to: str = ""
    problem: str = ""
    lacks_copy: bool = False


class Promotion(Struct, frozen=True, kw_only=True):
    """The result of a failover. Times are in Unix seconds.

    Attributes:
        data_at_s: up to which time the copy had the data, by the old writer's clock.
        lag_s: how far the copy was behind when the writer was last heard of. A machine that died lost no more.
        most_lost_s: the same at the end of the lease, up to which a writer that was only cut off has served.
    """

    former: str
    node_id: str
    data_at_s: float
    lag_s: float
    most_lost_s: float
    at_s: float = 0.0


class VolumeGroup(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Volumes that are copied and moved together. A group exists while it has copies or a handover.

    Attributes:
        keys: by volume, the name of its data on mirrors. A volume keeps its key when groups are formed anew, and gets
            another if data from elsewhere replaces its own. Rounds are sent only while all volumes are in the writer's
            pool.
        fence: `wanted` by the leader, and `armed` once the writer has confirmed that its kernel enforces the lease.
            Only an armed group fails over by itself.
        unfenced: why the fence is off or cannot be armed.
        lossless_databases: the apps that lost no acknowledged commit in `promotion`, whose times are of other files.
        long_lease_s: the length of leases while the writer's daemon restarts; 0 otherwise.
        extended_at: the log index at which `long_lease_s` was set.
        lag_bounds: by mirror, the seconds that its lag has not exceeded at any lease. A later leader knows from this
            that the time without leases is no lag.
        no_room: why the apps could start on no other node; "" if they could.
        former_addresses: the addresses of the replicas that `promotion` has left behind. Their clients may still wait.
        in_sync: as the writer has last recorded it. With durable responses, only these are promoted automatically.
        kept_responses: whether `promotion` lost no write that a durable response had acknowledged.
    """

    id: str
    namespace: str
    keys: dict[str, str]
    writer: str
    epoch: int
    mirrors: tuple[Mirror, ...] = ()
    fence: Fence = "off"
    unfenced: str = ""
    long_lease_s: float = 0.0
    extended_at: int = 0
    handover: Handover | None = None
    setback: Setback | None = None
    failover: Failover | None = None
    promotion: Promotion | None = None
    lag_bounds: dict[str, float] = {}
    no_room: str = ""
    former_addresses: tuple[str, ...] = ()
    lossless_databases: tuple[str, ...] = ()
    in_sync: InSync | None = None
    kept_responses: bool = False

    @property
    def volumes(self) -> list[str]:
        return sorted(self.keys)

    @property
    def mirror_ids(self) -> list[str]:
        return [mirror.node_id for mirror in self.mirrors]

    @property
    def in_sync_ids(self) -> list[str]:
        recorded = self.in_sync.node_ids if self.in_sync is not None and self.in_sync.epoch == self.epoch else ()
        return [node_id for node_id in self.mirror_ids if node_id in recorded]

    @property
    def in_sync_version(self) -> int:
        return 0 if self.in_sync is None else self.in_sync.version

    @property
    def lease_s(self) -> float:
        return max(LEASE_S, self.long_lease_s)

    @property
    def is_stopping(self) -> bool:
        """Whether a handover keeps the group's tasks from running."""
        return self.handover is not None and self.handover.stage == "stopping"


class DiscardedMirror(Struct, frozen=True, kw_only=True):
    """The order to remove all snapshots that a node has under `key`. The row stays until the node has done so."""

    id: str
    key: str
    node_id: str


def mirror_id(key: str, node_id: str) -> str:
    return f"{key}@{node_id}"
