"""API routes for cluster maintenance: leadership transfer, backups of the Raft state, and timestamp repair."""

import trio
from msgspec import Struct

from api.dispatch.call import Call
from api.http.errors import Conflict, NotFound
from api.http.responses import Response, StreamedResponse
from api.http.streamed_bodies import StreamedByteBody
from api.resources.route import Route
from consensus import clock
from consensus.authorization.access import Access
from consensus.commands import RewindTimes
from consensus.queries.future_timestamps import AHEAD_S, find_future_timestamps

BACKUP_TYPE = "application/octet-stream"


class TransferBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to transfer leadership. `node` is the new leader, by default the voter with the most complete log."""

    node: str | None = None


class LeaderAnswer(Struct, frozen=True):
    """The result of a leadership transfer."""

    leader: str
    previous_leader: str | None
    message: str


class TimestampCorrection(Struct, frozen=True):
    """The result of a timestamp correction. `corrected`: the number of timestamps that were in the future."""

    corrected: int
    message: str


async def correct_timestamps(call: Call) -> Response:
    """Correct stored timestamps that are in the future because a clock was wrong.

    API keys and join tokens with such a creation time keep their lifetime, and therefore expire earlier. This cannot be
    undone, so check first that the clocks are right.
    """
    future_s = await trio.to_thread.run_sync(find_future_timestamps, call.state, call.now_s)
    if not future_s and not clock.CLOCK.error_s:
        return Response(TimestampCorrection(0, "No timestamp is in the future"))
    if clock.CLOCK.error_s or not clock.CLOCK.is_trusted:
        raise Conflict("this node's clock is wrong or has just changed: check it, and try again in 5 minutes")
    # If it is known when the clock was corrected, rewind to before that moment, so that later events keep their order.
    to_s = min(call.now_s, clock.get_steps().to_current_clock_s(max(future_s), call.now_s)) - 1.0
    await call.propose(RewindTimes(after_s=call.now_s + AHEAD_S, to_s=to_s))
    return Response(TimestampCorrection(len(future_s), "Timestamps corrected. The alert ends within a minute"))


async def transfer_leader(call: Call) -> Response:
    """Transfer leadership to another node, by default the voter whose log is most complete."""
    body = await call.decode_body(TransferBody)
    if body.node is not None and body.node not in call.state.nodes:
        raise NotFound(f"there is no node {body.node!r}")
    previous = call.deps.cluster.leader_id
    leader = await call.deps.upkeep.transfer_leadership(body.node)
    call.note()
    return Response(LeaderAnswer(leader, previous, f"Node {leader} is now the leader"))


async def back_up(call: Call) -> StreamedResponse:
    """Download a backup of the replicated state."""
    call.note()
    return StreamedResponse(StreamedByteBody(call.deps.upkeep.stream_state_backup(), bytes), BACKUP_TYPE)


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
        method="POST",
        path="/cluster/correct-timestamps",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=correct_timestamps,
        answer=TimestampCorrection,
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
