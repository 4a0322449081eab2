"""API routes for retained volume data, which the API calls kept copies.

A kept copy is an earlier version of a volume's data that a node retains, for example after a failover or a restore.
These routes list, download, restore and delete kept copies, and recover files that were never replicated.
"""

from collections.abc import Iterable
from typing import Annotated

from msgspec import Meta, Struct

from api.dispatch.call import Call
from api.dispatch.operation_lock import lock_volume
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.errors import Conflict
from api.http.parameter import Parameter
from api.http.responses import Message, Response, StreamedResponse
from api.http.streamed_bodies import VolumeArchiveBody
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.volume_data import COMPRESSION, MEDIA_TYPES, catch_up_before_volume_write, parse_compression_parameter
from api.routes.volume_files import format_file_time
from api.views.volume import KeptCopyItem, make_retained_copy_item
from consensus.authorization.access import Access
from consensus.commands import DeleteKeptCopy, RestoreKeptCopy
from consensus.model.namespace import Name, strip_namespace
from consensus.model.volume_copies import KeptCopy
from consensus.queries.backups.restores import find_volume_key
from consensus.queries.volumes.copy_records import describe_kept_copy, describe_why_kept, is_node_lost_or_removed
from consensus.store import secondary_indexes
from runtime.volumes.file_access import split_path
from runtime.volumes.gateway import LIST_KEPT, RECOVER_KEPT, UnreplicatedFileSelection
from runtime.volumes.results import ChangeKind


class RestoreCopyBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to restore a kept copy (retained volume data) into a volume.

    Attributes:
        volume: the name of the target volume, in the copy's namespace. Defaults to the volume that the data came from.
            The volume is created if it does not exist.
    """

    volume: Name | None = None


class KeptFile(Struct, frozen=True, kw_only=True):
    """A file, link or empty directory whose last change was not replicated before a failover.

    Attributes:
        change: `missing` if only the kept copy has it, `modified` if the copy has a different version, or `deleted`.
        recoverable: whether the file can be copied back into the volume, which requires that it is `missing`, and is
            neither part of a database nor a lock file.
    """

    path: str
    change: ChangeKind
    bytes: int
    modified_at: str
    recoverable: bool


class KeptFileList(Struct, frozen=True):
    """The unreplicated changes in a kept copy.

    Attributes:
        files: at most 5,000 changes, the recoverable ones first, then sorted by path.
        total: the total number of changes.
    """

    files: list[KeptFile]
    total: int


class RecoverFilesBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to copy files from a kept copy back into its volume.

    Attributes:
        paths: files or directories, relative to the volume's root. Defaults to all.
    """

    paths: Annotated[list[str], Meta(max_length=5000)] = []


class RecoveredFiles(Struct, frozen=True):
    """The result of recovering files from a kept copy.

    Attributes:
        recovered: the number of files that were copied back into the volume.
    """

    recovered: int
    message: str


KEPT_COPY = ResourceType(
    name="KeptCopy",
    plural="kept_copies",
    permission="volumes:read",
    table="kept_copies",
    rank=lambda row: (row.kept_at_s,),
    item=lambda context, key: make_retained_copy_item(context.state, context.state.kept_copies[key]),
    listing=ListEndpointSpec("kept_copies", KeptCopyItem),
)


def _require_kept_copy(call: Call) -> KeptCopy:
    """Return the kept copy named in the request path. Raises NotFound."""
    return call.require_row_named_in_path(call.state.kept_copies, "copy_id", "kept copy")


def _require_copy_on_online_node(call: Call) -> KeptCopy:
    copy = _require_kept_copy(call)
    if is_node_lost_or_removed(call.state, copy.node_id):
        raise Conflict(f"kept copy {copy.id} is on node {copy.node_id}, which is offline")
    return copy


def _select_unreplicated_files(call: Call, paths: Iterable[str]) -> tuple[KeptCopy, UnreplicatedFileSelection]:
    """Return the kept copy named in the request path, and a selection of `paths` in it.

    Raises Conflict if the copy has no list of unreplicated changes.
    """
    copy = _require_copy_on_online_node(call)
    if copy.comparison is None or copy.comparison.problem:
        raise Conflict(
            f"kept copy {copy.id} has no list of unreplicated files ({describe_why_kept(copy)}):"
            f" `hivemind volume kept backup {copy.id} FILE -n {copy.namespace}` downloads all its files"
        )
    return copy, UnreplicatedFileSelection(copy.id, tuple("/" + "/".join(split_path(path)) for path in paths))


async def list_kept_files(call: Call) -> Response:
    """List the changes in a kept copy that were not replicated before the failover."""
    copy, selection = _select_unreplicated_files(call, filter(None, [call.query.text("under")]))
    found = await call.deps.nodes.call(copy.node_id, LIST_KEPT, selection)
    files = [
        KeptFile(
            path="/" + each.path.decode(errors="replace"),
            change=each.kind,
            bytes=each.size,
            modified_at=format_file_time(each.modified_s),
            recoverable=each.is_recoverable,
        )
        for each in found.changes
    ]
    return Response(KeptFileList(files, found.total))


async def fetch_kept_files(call: Call) -> StreamedResponse:
    """Download the missing and modified files of a kept copy as a gzipped tar archive."""
    copy, selection = _select_unreplicated_files(call, filter(None, [call.query.text("under")]))
    pieces = call.deps.volumes.pack_kept(copy.node_id, selection)
    call.note()
    return StreamedResponse(VolumeArchiveBody(pieces, call.services.closing), MEDIA_TYPES["gzip"])


async def recover_kept_files(call: Call) -> Response:
    """Recover missing files from a kept copy.

    Files that exist only in the copy are copied back into its volume, which may be in use. No file is overwritten.
    """
    body = await call.decode_body(RecoverFilesBody) if await call.has_body() else RecoverFilesBody()
    await catch_up_before_volume_write(call, _require_copy_on_online_node(call).volume)
    copy, selection = _select_unreplicated_files(call, body.paths)
    count = await call.deps.nodes.call(copy.node_id, RECOVER_KEPT, selection)
    message = f"Copied {count} file{'s' * (count != 1)} back into volume {strip_namespace(copy.volume)}"
    call.note(f"recovered {count} files")
    if left := (await call.deps.nodes.call(copy.node_id, LIST_KEPT, UnreplicatedFileSelection(copy.id))).total:
        message += f". Changes left in the copy: {left}; see `hivemind volume kept files {copy.id} -n {copy.namespace}`"
    return Response(RecoveredFiles(count, message))


async def backup(call: Call) -> StreamedResponse:
    """Download a kept copy as a compressed tar archive."""
    compression, copy = parse_compression_parameter(call), _require_copy_on_online_node(call)
    pieces = call.deps.volumes.backup(copy.node_id, copy.volume, compression, kept=copy.engine_name)
    call.note()
    return StreamedResponse(VolumeArchiveBody(pieces, call.services.closing), MEDIA_TYPES[compression])


async def restore(call: Call) -> Response:
    """Restore a volume from a kept copy.

    The volume is restored on the copy's node. Its current data is retained as a new kept copy.
    """
    copy = _require_kept_copy(call)
    body = await call.decode_body(RestoreCopyBody) if await call.has_body() else RestoreCopyBody()
    name, before = body.volume or strip_namespace(copy.volume), call.state.kept_copies
    # No service mounts the volume that such a copy is named after. The dashboard sends that name as its default.
    if copy.reason == "site_files" and name == strip_namespace(copy.volume):
        raise Conflict(
            f"kept copy {copy.id} is not of a volume, so a restore would not give the site its files:"
            f" {describe_kept_copy(call.state, copy)}"
        )
    volume = find_volume_key(call.state, copy.namespace, name)
    async with lock_volume(call, volume, copy.node_id, f"the restore of kept copy {copy.id} to volume {name}"):
        await call.propose(RestoreKeptCopy(copy.id, name))
    message = f"Volume {name} has the data of the copy, on node {copy.node_id}"
    for key in call.state.find(secondary_indexes.KEPT_COPIES_BY_VOLUME, (copy.namespace, name)):
        if key not in before:
            message += f". Its previous data is kept as copy {key} on node {call.state.kept_copies[key].node_id}"
    return Response(Message(name=name, message=message))


async def delete(call: Call) -> Response:
    """Delete a kept copy. If its node is offline, the data is removed when the node returns."""
    copy = _require_kept_copy(call)
    await call.propose(DeleteKeptCopy(copy.id))
    return Response(Message(name=copy.id, message="Kept copy deleted successfully"))


_COPY = RouteTargetRow("kept_copies", "copy_id")
_UNDER = Parameter("under", description="only this file or directory, from the volume's root")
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
        method="GET",
        path="/kept-copies/{copy_id}/files",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=list_kept_files,
        owner=_COPY,
        parameters=(_UNDER,),
        answer=KeptFileList,
    ),
    Route(
        method="GET",
        path="/kept-copies/{copy_id}/files/archive",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=fetch_kept_files,
        owner=_COPY,
        parameters=(_UNDER,),
        media_type=MEDIA_TYPES["gzip"],
        batchable=False,
    ),
    Route(
        method="POST",
        path="/kept-copies/{copy_id}/recover",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=recover_kept_files,
        body=RecoverFilesBody,
        answer=RecoveredFiles,
        owner=_COPY,
        batchable=False,
        replicated=False,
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
RESOURCE_TYPES = (KEPT_COPY,)
