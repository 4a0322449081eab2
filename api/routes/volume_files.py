"""API routes to list, download and upload individual files in local volumes and their snapshots.

They require the same permission as downloading a backup.
"""

from typing import Literal

from msgspec import Struct

from api.dispatch.call import Call
from api.http.errors import Conflict
from api.http.parameter import Parameter
from api.http.responses import Response, StreamedResponse
from api.http.streamed_bodies import VolumeArchiveBody
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.volume_data import catch_up_before_volume_write, require_local_volume, require_volume_node_id
from consensus.authorization.access import Access
from consensus.encoding.timestamp import format_utc
from consensus.model.volume import Volume
from runtime.volumes.file_access import FileEntry, split_path
from runtime.volumes.gateway import LIST_FILES, FileRequest

_OCTET_STREAM = "application/octet-stream"
_MAX_TIMESTAMP_S = 253402300799.0
"""The latest timestamp that is shown, the end of the year 9999. Containers can set arbitrary file times."""


class VolumeFile(Struct, frozen=True, kw_only=True):
    """A file in a volume.

    Attributes:
        size: the size in bytes.
        version: a value that changes whenever the file does. An upload that passes it fails if the file has changed
            since.
        target: the target of a symbolic link. Links are never followed.
    """

    name: str
    type: Literal["file", "directory", "link", "other"]
    size: int
    modified_at: str
    version: str
    target: str


class VolumeDirectory(Struct, frozen=True, kw_only=True):
    """A directory listing of a volume.

    `files` has at most 5,000 of the `total` entries, with directories first, and then sorted by name.
    """

    path: str
    files: list[VolumeFile]
    total: int


class UploadedFile(Struct, frozen=True, kw_only=True):
    """The response to a file upload. `message` says whether the previous data is retained."""

    file: VolumeFile
    message: str


def format_file_time(unix_s: float) -> str:
    return format_utc(min(max(unix_s, 0.0), _MAX_TIMESTAMP_S))


def _to_volume_file(entry: FileEntry) -> VolumeFile:
    return VolumeFile(
        name=entry.name,
        type=entry.type,
        size=entry.size,
        modified_at=format_file_time(entry.modified_s),
        version=entry.version,
        target=entry.target,
    )


def _parse_path_parameter(call: Call, parameter: str = "path") -> str:
    return "/" + "/".join(split_path(call.query.text(parameter) or "/"))


async def list_volume_files(call: Call) -> Response:
    """List a directory of a volume or a snapshot."""
    volume, path = require_local_volume(call), _parse_path_parameter(call, "directory")
    found = await call.deps.nodes.call(require_volume_node_id(volume), LIST_FILES, FileRequest(volume.name, path))
    return Response(VolumeDirectory(path=path, files=list(map(_to_volume_file, found.entries)), total=found.total))


async def download_volume_file(call: Call) -> StreamedResponse:
    """Download a file from a volume or a snapshot."""
    volume, path = require_local_volume(call), _parse_path_parameter(call)
    pieces = call.deps.volumes.read_file(require_volume_node_id(volume), volume.name, path)
    call.note(f"read {path}")
    return StreamedResponse(VolumeArchiveBody(pieces, call.services.closing), _OCTET_STREAM)


async def upload_volume_file(call: Call) -> Response:
    """Create or replace a file in a volume, which may be in use. The body is the file's contents."""
    await catch_up_before_volume_write(call, call.path["volume_name"])
    volume, path = require_local_volume(call), _parse_path_parameter(call)
    if volume.snapshot:
        raise Conflict(f"volume {volume.name!r} is a snapshot, whose files do not change")
    request = FileRequest(
        volume.name, path, call.query.text("version") or "", _is_single_file_mount(call, volume, path)
    )
    done = await call.deps.volumes.write_file(require_volume_node_id(volume), request, call.upload_chunks)
    call.note(f"wrote {path}")
    message = f"{path} was replaced; {done.remark}" if done.remark else f"{path} was created"
    return Response(UploadedFile(file=_to_volume_file(done.entry), message=message))


def _is_single_file_mount(call: Call, volume: Volume, path: str) -> bool:
    tasks = map(call.state.tasks.get, call.read_context.containers_by_volume.get(volume.name, ()))
    mounts = (
        mount for task in tasks if task is not None for mount in call.state.resolve_task_spec(task).all_volume_mounts
    )
    return any(each.name == volume.name and split_path(each.sub_path or "") == split_path(path) for each in mounts)


_VOLUME = RouteTargetRow("volumes", "volume_name")
_PATH = Parameter("path", description="from the volume's root, such as /conf/app.ini")
_VERSION = Parameter(
    "version", description="the version that the present file must have; none if there must be no file"
)
ROUTES = (
    Route(
        method="GET",
        path="/volumes/{volume_name}/files",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=list_volume_files,
        owner=_VOLUME,
        parameters=(Parameter("directory", description="from the volume's root, which is the default"),),
        answer=VolumeDirectory,
    ),
    Route(
        method="GET",
        path="/volumes/{volume_name}/file",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=download_volume_file,
        owner=_VOLUME,
        parameters=(_PATH,),
        media_type=_OCTET_STREAM,
        batchable=False,
    ),
    Route(
        method="PUT",
        path="/volumes/{volume_name}/file",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=upload_volume_file,
        owner=_VOLUME,
        parameters=(_PATH, _VERSION),
        upload=True,
        answer=UploadedFile,
        batchable=False,
        replicated=False,
    ),
)
