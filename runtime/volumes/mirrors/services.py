"""The peer services of volume replication, between the leader, a volume group's writer and its mirrors.

A round is a set of snapshots of the group's volumes at one instant. All calls raise VolumeError.
"""

from msgspec import Struct

from runtime.peers.rpc import NOTHING, Service
from runtime.volumes.gateway import VOLUME_ERRORS


class MirrorStatus(Struct, frozen=True, kw_only=True):
    """The newest complete round of one volume on a mirror.

    Attributes:
        round: the round's ID, which is equal for volumes whose snapshots are of the same instant.
        epoch: the group's epoch in which the round was sent, or last confirmed as unchanged.
        data_at_s: the time up to which it has the writer's data, in Unix seconds by the writer's clock.
        age_s: an upper bound on the age of that data, by the mirror's clock.
        promised_s: the seconds left of this node's promise not to be promoted, which lets the writer keep serving;
            negative if it has expired.
        snapshot: the name of the volume's snapshot, which is the same on the writer.
        image_problem: why the node's last attempt to get an image of the group's tasks failed; "" if none did.
        starts_no_task: whether each of those tasks needs such an image.
    """

    round: str
    epoch: int
    data_at_s: float
    age_s: float
    promised_s: float | None = None
    snapshot: str = ""
    image_problem: str = ""
    starts_no_task: bool = False


class PrepareRequest(Struct, frozen=True, kw_only=True):
    """Asks a mirror to create writable copies of all volumes of a group.

    Attributes:
        rounds: the round to use, by volume. The request is rejected if the mirror no longer has it.
        failover: the ID of the failover that the copies are for; 0 for a handover (a planned move).
        intact_s: for a handover, the number of seconds for which the volumes have lost no write.
    """

    group: str
    epoch: int
    rounds: dict[str, str]
    failover: int = 0
    intact_s: float = 0.0


class KeepRequest(Struct, frozen=True):
    """Asks a mirror to retain its round of `group` as separate copies, because it is newer than `writer`'s data."""

    group: str
    writer: str


class LeaseRequest(Struct, frozen=True):
    """Asks the leader for the leases that let a node keep serving its replicated volumes.

    Attributes:
        copies: maps the engine name of each copy that the node's containers mount to its volume.
        lags: by group and mirror, an upper bound on the mirror's lag in seconds, where known.
    """

    node_id: str
    copies: dict[str, str]
    lags: dict[str, dict[str, float]] = {}


class PromiseRequest(Struct, frozen=True):
    """Asks a mirror to promise not to be promoted for the length of a lease.

    `epochs` maps the ID of each group that `node_id` writes to its epoch.
    """

    node_id: str
    epochs: dict[str, int]


class TicketRequest(Struct, frozen=True):
    group: str
    epoch: int


class Ticket(Struct, frozen=True):
    """Represents a group's writes up to `at_s`.

    Times are comparable only between tickets of the same `run`, which changes when the writer restarts.
    """

    group: str
    epoch: int
    run: str
    at_s: float


class Confirmed(Struct, frozen=True):
    """A writer's progress in replicating its writes.

    Attributes:
        until_s: the writes of tickets up to this time may be acknowledged; None if the polled ticket is not confirmed
            yet.
        intact_s: the number of seconds for which the volumes have lost no write.
    """

    until_s: float | None
    intact_s: float


POLL_S = 2.0
TAKE_TICKET = Service("volume.take_ticket", TicketRequest, Ticket, 3.0, VOLUME_ERRORS)
"""Served by a group's writer, which returns a ticket immediately and starts a round."""
POLL_TICKET = Service("volume.poll_ticket", Ticket, Confirmed, POLL_S + 3.0, VOLUME_ERRORS)
"""Responds when the ticket is confirmed, or after POLL_S."""
MIRROR_STATUS = Service("volume.mirror_status", list[str], dict[str, MirrorStatus], 2.0, VOLUME_ERRORS)
"""Takes volume keys (`VolumeGroup.keys`), and returns the status by key. Keys without a complete round are omitted."""
PREPARE = Service("volume.prepare", PrepareRequest, dict[str, str], 30.0, VOLUME_ERRORS)
"""Returns the engine names of the new copies, by volume. Repeating a request returns the same copies."""
KEEP_ROUND = Service("volume.keep_round", KeepRequest, NOTHING, 60.0, VOLUME_ERRORS)
"""Responds once the cluster has recorded the retained copies. Mirrors of older versions lack this service, so the
writer sends them no round that would replace their newer data.
"""
VERIFY_REPLICAS = Service("volume.verify_replicas", list[str], list[str], 60.0, VOLUME_ERRORS)
"""Takes volume names, reads their replicas for a few seconds, and returns the damaged ones, which are then rebuilt."""
LEASE = Service("volume.lease", LeaseRequest, dict[str, float], 2.0, VOLUME_ERRORS)
"""Served by the leader. Returns, by engine name, how many seconds containers may serve with each copy, counted from
before the request. Copies that get no lease are omitted. A node that is not the leader raises VolumeUnreachable.
"""
PROMISE = Service("volume.promise", PromiseRequest, list[str], 2.0, VOLUME_ERRORS)
"""Sent to mirrors while no leader responds. Returns the IDs of the groups that the promise covers."""
