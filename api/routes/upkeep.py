"""Maintenance of the cluster: transfer of the leadership, and backups of the replicated state."""

from __future__ import annotations

from msgspec import Struct

from api.dispatch.call import Call
from api.http.byte_body import ByteBody
from api.http.errors import NotFound
from api.http.responses import Response, Stream
from api.resources.route import Route
from consensus.rights.access import Access

BACKUP_TYPE = "application/octet-stream"


class TransferBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A transfer of the leadership. `node`: the new leader; by default the voter whose log is most complete."""

    node: str | None = None


class LeaderAnswer(Struct, frozen=True):
    """The result of a change of the leader."""

    leader: str
    previous_leader: str | None
    message: str


async def transfer_leader(call: Call) -> Response:
    """Transfer leadership to another node, by default the voter whose log is most complete."""
    body = await call.decode_body(TransferBody)
    if body.node is not None and body.node not in call.state.nodes:
        raise NotFound(f"there is no node {body.node!r}")
    previous = call.deps.cluster.leader_id
    leader = await call.deps.upkeep.transfer_leadership(body.node)
    call.note()
    return Response(LeaderAnswer(leader, previous, f"Node {leader} is now the leader"))


async def back_up(call: Call) -> Stream:
    """Download a backup of the replicated state."""
    call.note()
    return Stream(ByteBody(call.deps.upkeep.backup(), bytes), BACKUP_TYPE)


ROUTES = (
    Route(
        method="POST",
        path="/cluster/transfer-leader",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=transfer_leader,
        body=TransferBody,
        answer=LeaderAnswer,
        replicated=False,
    ),
    Route(
        method="GET",
        path="/cluster/backup",
        access=Access.ADMIN,
        permission="cluster:create",
        handler=back_up,
        media_type=BACKUP_TYPE,
        batchable=False,
    ),
)
