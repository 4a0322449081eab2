"""Kept copies of volumes' data: list, read, restore, delete."""

from __future__ import annotations

from msgspec import Struct

from api.dispatch.call import Call
from api.dispatch.noun_routes import make_detail_route, make_list_route
from api.http.byte_body import Archive
from api.http.errors import Conflict
from api.http.responses import Message, Response, Stream
from api.resources.listing import Listing
from api.resources.noun import Noun
from api.resources.route import Route
from api.resources.subject import Subject
from api.routes.volume_data import COMPRESSION, MEDIA_TYPES, read_compression
from api.views.volume import KeptCopyItem, kept_copy_item
from consensus.commands import DeleteKeptCopy, RestoreKeptCopy
from consensus.model.copy_record import KeptCopy
from consensus.model.namespace import Name, short
from consensus.queries.copy_records import is_away
from consensus.rights.access import Access
from consensus.store import lookups


class RestoreCopyBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The volume that gets a kept copy.

    Attributes:
        volume: a name in the copy's namespace, by default that of the volume which had the data. A volume that does not
            exist is created.
    """

    volume: Name | None = None


KEPT_COPY = Noun(
    name="KeptCopy",
    plural="kept_copies",
    permission="volumes:read",
    table="kept_copies",
    rank=lambda row: (row.kept_at_s,),
    item=lambda context, key: kept_copy_item(context.state, context.state.kept_copies[key]),
    listing=Listing("kept_copies", KeptCopyItem),
)


def _find(call: Call) -> KeptCopy:
    """Raises NotFound."""
    return call.require_row(call.state.kept_copies, "copy_id", "kept copy")


async def backup(call: Call) -> Stream:
    """Read a kept copy as a compressed tar archive."""
    copy, compression = _find(call), read_compression(call)
    if is_away(call.state, copy.node_id):
        raise Conflict(f"kept copy {copy.id} is on node {copy.node_id}, which is away")
    pieces = call.deps.volumes.backup(copy.node_id, copy.volume, compression, kept=copy.engine_name)
    call.note()
    return Stream(Archive(pieces, call.services.closing), MEDIA_TYPES[compression])


async def restore(call: Call) -> Response:
    """Make a kept copy the data of a volume, on the copy's node. The volume's present data becomes a kept copy."""
    copy = _find(call)
    body = await call.decode_body(RestoreCopyBody) if await call.has_body() else RestoreCopyBody()
    name, before = body.volume or short(copy.volume), call.state.kept_copies
    await call.propose(RestoreKeptCopy(copy.id, name))
    message = f"Volume {name} has the data of the copy, on node {copy.node_id}"
    for key in call.state.find(lookups.KEPT_COPIES_BY_VOLUME, (copy.namespace, name)):
        if key not in before:
            message += f". Its previous data is kept as copy {key} on node {call.state.kept_copies[key].node_id}"
    return Response(Message(name=name, message=message))


async def delete(call: Call) -> Response:
    """Delete a kept copy. If its node is away, the data is removed when the node returns."""
    copy = _find(call)
    await call.propose(DeleteKeptCopy(copy.id))
    return Response(Message(name=copy.id, message="Kept copy deleted successfully"))


_COPY = Subject("kept_copies", "copy_id")
ROUTES = (
    make_list_route(
        KEPT_COPY, "/kept-copies", "kept_copies.list_kept_copies", "List the kept copies of volumes, oldest first."
    ),
    make_detail_route(KEPT_COPY, "/kept-copies/{copy_id}", _COPY, "kept_copies.get_kept_copy", "Get a kept copy."),
    Route(
        method="GET",
        path="/kept-copies/{copy_id}/backup",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=backup,
        owner=_COPY,
        parameters=(COMPRESSION,),
        media_type=MEDIA_TYPES["zstd"],
        batchable=False,
    ),
    Route(
        method="POST",
        path="/kept-copies/{copy_id}/restore",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=restore,
        body=RestoreCopyBody,
        answer=Message,
        subject=_COPY,
    ),
    Route(
        method="DELETE",
        path="/kept-copies/{copy_id}",
        access=Access.OPERATE,
        permission="volumes:delete",
        handler=delete,
        answer=Message,
        subject=_COPY,
    ),
)
NOUNS = (KEPT_COPY,)
