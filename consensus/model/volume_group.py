"""The state of replicated volumes: volumes whose data is mirrored to other nodes for failover.

policy    the replication settings that users request for a volume
group     volumes that are mounted together. They have one writer node, are snapshotted atomically, and move together.
mirror    a read-only copy of a group on another node; volume_copies.py defines the other kinds of copy
round     one atomic set of a group's snapshots, sent by the writer to its mirrors. Rounds are not in the Raft state.
epoch     the log index at which a group's writer, volumes or fence last changed. Mirrors refuse other epochs' rounds.
fence     a lease, enforced by the writer's kernel, that cuts off the group's containers when it expires
handover  a planned move to another writer, which loses no data
failover  the promotion of a mirror after the writer is lost
"""

from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct

from consensus.model.sizes_and_durations import Duration, catch_parse_problems, duration_s

MAX_COPIES = 9
MAX_LOSS_LIMIT_S = 365 * 86400.0
SYNC_INTERVAL_S = 2.0
"""The default and minimum interval between replication rounds.

All volume groups start their rounds at multiples of this interval, so that they share file system commits.
"""
LEASE_S = 10.0
"""How long a fenced group's containers may pass traffic after their node requested a lease from the leader."""
RENEW_S = 1.0
"""The interval at which the writer renews its lease."""
CLOCK_RATIO = 1.02
"""The assumed limit on how much faster another node's clock may run than the writer's."""
MAX_LEASE_S = 3600.0
MIN_NODES_TO_FENCE = 3
"""With fewer nodes there is only one Raft voter, and a fence would stop the writer whenever that voter is down."""

Fence = Literal["off", "wanted", "armed"]
HandoverReason = Literal["move", "drain", "shutdown", "pool"]


class VolumePolicy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The replication settings of a local volume. A volume without a row has the defaults.

    Attributes:
        copies: the number of nodes that hold the data, including the writer.
        pooled: whether the data belongs in the btrfs storage pool even if it has no other copies.
        max_loss_s: the maximum lag at which a copy is promoted automatically.
        sync_interval_s: the interval between replication rounds. Half of `max_loss_s` is reserved for the transfer.
        auto_copies: whether Hivemind chose `copies`. If so, the leader adds a copy once the cluster is large enough.
        growth_problem: why the leader has not added that copy.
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
    def needs_storage_pool(self) -> bool:
        return self.pooled or self.copies > 1

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        if not 1 <= self.copies <= MAX_COPIES:
            yield "copies", f"expected a whole number from 1 to {MAX_COPIES}, got {self.copies}"
        if not 0 < self.max_loss_s <= MAX_LOSS_LIMIT_S:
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

    copies: Annotated[int, Meta(ge=1, le=MAX_COPIES)] | None = None
    pooled: bool | None = None
    max_loss: Duration | None = None
    failover: Literal["auto", "manual"] | None = None
    sync_interval: Duration | None = None

    def apply_to(self, policy: VolumePolicy) -> VolumePolicy:
        """Return `policy` updated with the fields that are set. Raises ValueError for an invalid duration."""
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
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        # If `max_loss` is omitted, the interval is limited by the volume's current value, which is unknown here.
        base = VolumePolicy(volume="", max_loss_s=MAX_LOSS_LIMIT_S)
        yield from list(self.list_invalid_durations()) or self.apply_to(base).problems()

    def list_invalid_durations(self) -> Iterator[tuple[str, str]]:
        for field, value in (("max_loss", self.max_loss), ("sync_interval", self.sync_interval)):
            if value is not None:
                yield from catch_parse_problems(field, duration_s, value)


class DamagedVolume(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A volume with unreadable files.

    `files` is a printable sample of the `count` unreadable files. `problem` is why the last rebuild failed.
    """

    files: tuple[str, ...]
    count: int
    problem: str = ""


class PoolDamage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The damage that a node found after errors in its storage pool.

    Attributes:
        volumes: the node's damaged live data and mirrors, by volume.
        errors_in: the pool's path, if the pool has errors that cannot be attributed to a volume.
    """

    volumes: dict[str, DamagedVolume] = {}
    errors_in: str = ""


class StoragePoolReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The status of a node's storage pool, which the node creates when a volume first needs it.

    Attributes:
        kind: whether the pool is a directory on a btrfs file system, or a file on a loop device.
        problem: why the node cannot have a pool; "" if it can.
        has_failed: whether the pool exists but cannot be mounted or written to.
    """

    node_id: str
    kind: Literal["", "path", "file"] = ""
    problem: str = ""
    has_failed: bool = False
    damage: PoolDamage | None = None


class Mirror(Struct, frozen=True, omit_defaults=True):
    """A node that holds a read-only copy of a volume group.

    `current` is whether the node has received a complete set of snapshots since the group's writer, volumes or fence
    last changed. It implies nothing about the lag.
    """

    node_id: str
    current: bool = False


class InSyncMirrors(Struct, frozen=True):
    """The mirrors that have every write acknowledged by a route with `durable_responses`. Valid only in `epoch`."""

    epoch: int
    version: int
    node_ids: tuple[str, ...]


class Handover(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A planned move of a volume group to another writer.

    Attributes:
        to: the new writer. For the reason `pool`, this is the current writer, which moves the data into its storage
            pool.
        stage: the apps keep running during `copying`. From `stopping` on, none of the group's tasks is scheduled.
    """

    to: str
    reason: HandoverReason
    since_s: float
    stage: Literal["copying", "stopping"] = "copying"


class Setback(Struct, frozen=True, kw_only=True):
    """Why the last handover was abandoned or, if `to` is "", why none can start. `at_s` is Unix time."""

    to: str
    reason: HandoverReason
    problem: str
    at_s: float


class Failover(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A failover in progress: the writer is lost, and its lease will not be renewed.

    Attributes:
        id: the log index at which the failover began.
        ordered: whether a user has accepted the data loss, however large.
        to: the node that the user chose; "" for the newest copy.
        problem: why no copy is being promoted; "" while the leader is waiting for the lease to expire, or is promoting
            a copy.
        lacks_copy: whether no reachable node has a complete copy, so that even a manual failover would not help.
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
        data_at_s: the time up to which the promoted copy had the data, by the old writer's clock.
        lag_s: how far the copy was behind at the last contact with the writer. If the writer's machine died, no more
            than this was lost.
        most_lost_s: the upper bound on lost data: the lag when the writer's lease expired. A writer that was only
            partitioned may have served until then.
    """

    former: str
    node_id: str
    data_at_s: float
    lag_s: float
    most_lost_s: float
    at_s: float = 0.0


class VolumeGroup(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Volumes that are replicated and moved together. A group exists while it has copies or a handover.

    Attributes:
        keys: for each volume, the name of its data on mirrors. A volume keeps its key when it is regrouped, and gets a
            new key when other data replaces its own. Rounds are sent only while all volumes are in the writer's pool.
        fence: `wanted` when the leader has requested the fence, and `armed` once the writer has confirmed that its
            kernel enforces the lease. Only an armed group fails over automatically.
        unfenced: why the fence is off or cannot be armed.
        lossless_databases: the database apps that lost no acknowledged commit in the last failover (`promotion`). The
            times in `promotion` then apply only to other files.
        long_lease_s: the lease duration while the writer's daemon restarts; otherwise 0.
        extended_at: the log index at which `long_lease_s` was set.
        lag_bounds: for each mirror, an upper bound in seconds on its lag at every lease renewal. A later leader uses it
            so that it does not count the time after the last lease, when the writer could not serve, as lag.
        no_room: why the apps could not start on any other node; "" if they could.
        former_addresses: the addresses of the old writer's containers at the last failover. Their clients may still be
            waiting.
        in_sync: the in-sync mirrors, as last recorded by the writer. With durable responses, only these are promoted
            automatically.
        kept_responses: whether the last failover kept every write acknowledged by a route with `durable_responses`.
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
    in_sync: InSyncMirrors | None = None
    kept_responses: bool = False

    @property
    def volumes(self) -> list[str]:
        return sorted(self.keys)

    @property
    def mirror_ids(self) -> list[str]:
        return [mirror.node_id for mirror in self.mirrors]

    @property
    def in_sync_mirror_ids(self) -> list[str]:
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
        """Whether a handover currently prevents the group's tasks from running."""
        return self.handover is not None and self.handover.stage == "stopping"


class DiscardedMirror(Struct, frozen=True, kw_only=True):
    """A request for a node to delete its mirror snapshots of the volume data named `key`.

    The row is kept until the node has done so.
    """

    id: str
    key: str
    node_id: str


def mirror_id(key: str, node_id: str) -> str:
    return f"{key}@{node_id}"
