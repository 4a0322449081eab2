"""API routes that copy files into and out of containers on any node."""

from api.admission.host_access.privileged_containers import authorise_container_access
from api.containers.replica_containers import CONTAINER, resolve_container_name
from api.dispatch.call import Call
from api.http.errors import InvalidRequest
from api.http.parameter import Parameter
from api.http.responses import Message, Response, StreamedResponse
from api.http.streamed_bodies import VolumeArchiveBody
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.containers import require_placed_task
from consensus.authorization.access import Access
from consensus.model.task import Task

_TAR = "application/x-tar"


async def read(call: Call) -> StreamedResponse:
    """Download a file or directory of a container as a tar archive."""
    task, path = _require_accessible_task(call), _parse_path_parameter(call)
    container = resolve_container_name(call.state.resolve_task_spec(task), call.query.text("container"))
    pieces = call.deps.containers.read_files(task, path, container=container)
    call.note(f"files copied from {path}")
    return StreamedResponse(VolumeArchiveBody(pieces, call.services.closing), _TAR)


async def write(call: Call) -> Response:
    """Extract a tar archive into an existing directory of a container."""
    task, path = _require_accessible_task(call), _parse_path_parameter(call)
    container = resolve_container_name(call.state.resolve_task_spec(task), call.query.text("container"))
    await call.deps.containers.write_files(task, path, call.upload_chunks, container=container)
    call.note(f"files copied to {path}")
    return Response(Message(name=task.id, message=f"Files copied to {path}"))


def _require_accessible_task(call: Call) -> Task:
    """Return the container that the path names, after checking that the client may access its files.

    Raises ApiError.
    """
    task = require_placed_task(call)
    authorise_container_access(call.state, call.author, task, f"container {task.id}")
    return task


def _parse_path_parameter(call: Call) -> str:
    """Return the `path` parameter as an absolute path. Raises InvalidRequest if it is missing or invalid."""
    path = call.query.text("path")
    if not path or "\0" in path:
        raise InvalidRequest("parameter 'path': expected a path in the container, such as /data")
    return path if path.startswith("/") else f"/{path}"


_CONTAINER = RouteTargetRow("tasks", "container_id")
ROUTES = (
    Route(
        method="GET",
        path="/containers/{container_id}/files",
        access=Access.OPERATE,
        permission="containers:exec",
        handler=read,
        owner=_CONTAINER,
        parameters=(Parameter("path", description="a file or directory of the container"), CONTAINER),
        media_type=_TAR,
        batchable=False,
    ),
    Route(
        method="PUT",
        path="/containers/{container_id}/files",
        access=Access.OPERATE,
        permission="containers:exec",
        handler=write,
        owner=_CONTAINER,
        parameters=(Parameter("path", description="a directory of the container"), CONTAINER),
        upload=True,
        answer=Message,
        batchable=False,
        replicated=False,
    ),
)
