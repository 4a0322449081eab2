"""What the leader, a group's writer and its mirrors ask of each other. All calls raise VolumeError."""

from __future__ import annotations

from msgspec import Struct

from runtime.peers.nodes import NOTHING, Service
from runtime.volumes.gateway import VOLUME_ERRORS


class MirrorStatus(Struct, frozen=True, kw_only=True):
    """The newest complete round of one volume on a mirror.

    Attributes:
        round: is equal for volumes whose snapshots are of one instant.
        epoch: the group's epoch in which the round was sent, or last confirmed as unchanged.
        data_at_s: up to which time it has the writer's data, in Unix seconds by the writer's clock.
        age_s: how long ago that was, at most, by the mirror's clock.
        promised_s: for how much longer the writer may serve on this node's word; negative if that time has passed.
        snapshot: the name of the volume's snapshot, which is the same on the writer.
    """

    round: str
    epoch: int
    data_at_s: float
    age_s: float
    promised_s: float | None = None
    snapshot: str = ""


class PrepareRequest(Struct, frozen=True, kw_only=True):
    """Asks a mirror for writable copies of all volumes of a group.

    Attributes:
        rounds: by volume, the round to use. The request is refused if the mirror no longer has it.
        failover: the id of the failover that the copies are for; 0 for a handover.
        intact_s: for a handover, as in `Confirmed`.
    """

    group: str
    epoch: int
    rounds: dict[str, str]
    failover: int = 0
    intact_s: float = 0.0


class KeepRequest(Struct, frozen=True):
    """Asks a mirror to make kept copies of its round of `group`, because that is newer than the data on `writer`."""

    group: str
    writer: str


class LeaseRequest(Struct, frozen=True):
    """Asks the leader for leases.

    Attributes:
        copies: by engine name, the volume that containers of the node mount there.
        lags: by group and mirror, the seconds by which the mirror is behind at most, as far as that is known.
    """

    node_id: str
    copies: dict[str, str]
    lags: dict[str, dict[str, float]] = {}


class PromiseRequest(Struct, frozen=True):
    """Asks a mirror not to be promoted for the length of a lease. `epochs`: by id, the groups that `node_id` writes."""

    node_id: str
    epochs: dict[str, int]


class TicketRequest(Struct, frozen=True):
    group: str
    epoch: int


class Ticket(Struct, frozen=True):
    """Stands for a group's writes up to `at_s`. That time is by a clock which only tickets of the same `run` share."""

    group: str
    epoch: int
    run: str
    at_s: float


class Confirmed(Struct, frozen=True):
    """A writer's progress.

    Attributes:
        until_s: the writes of tickets up to this time may be acknowledged; None if those of the polled one may not.
        intact_s: the volumes have lost no write for so many seconds.
    """

    until_s: float | None
    intact_s: float


POLL_S = 2.0
TAKE_TICKET = Service("volume.take_ticket", TicketRequest, Ticket, 3.0, VOLUME_ERRORS)
"""Asked of a group's writer, which responds at once and starts a round."""
POLL_TICKET = Service("volume.poll_ticket", Ticket, Confirmed, POLL_S + 3.0, VOLUME_ERRORS)
"""Responds when the ticket is confirmed, or after POLL_S."""
MIRROR_STATUS = Service("volume.mirror_status", list[str], dict[str, MirrorStatus], 2.0, VOLUME_ERRORS)
"""Takes keys (`VolumeGroup.keys`), and answers by key. Those without a complete round are left out."""
PREPARE = Service("volume.prepare", PrepareRequest, dict[str, str], 30.0, VOLUME_ERRORS)
"""Answers with the engine's names of the new copies, by volume. The same request gets the same copies."""
KEEP_ROUND = Service("volume.keep_round", KeepRequest, NOTHING, 60.0, VOLUME_ERRORS)
"""Answers once the cluster has the copies. Older versions lack it, and so get no round that would replace theirs."""
VERIFY_REPLICAS = Service("volume.verify_replicas", list[str], list[str], 60.0, VOLUME_ERRORS)
"""Takes volumes, reads their replicas for some seconds, and returns the damaged ones, whose rebuild is then due."""
LEASE = Service("volume.lease", LeaseRequest, dict[str, float], 2.0, VOLUME_ERRORS)
"""Asked of the leader. By engine name, the seconds for which containers may serve with it, counted from before the
request. Copies that get no lease are left out. A node that does not lead raises VolumeUnreachable."""
PROMISE = Service("volume.promise", PromiseRequest, list[str], 2.0, VOLUME_ERRORS)
"""Asked of mirrors while no leader answers. Answers with the ids of the groups that the promise is for."""
