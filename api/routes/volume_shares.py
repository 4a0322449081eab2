"""The API route that makes a project's folder on a node the data of its volume, so that other projects can share it.

The operation lock keeps the volume's containers from being placed, and ends with the request or the daemon. The volume
is only read until one Raft command switches to the folder. So after any interruption the containers start again on
complete data.
"""

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.admission.data_placement import require_allowed_node
from api.dispatch.call import Call
from api.dispatch.operation_lock import lock_volume
from api.http.errors import Conflict, InvalidRequest, require_feature_level
from api.http.responses import Response
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.restores.host_paths import authorise_host_path_restore
from consensus.authorization.access import Access
from consensus.commands import RemoveTasks, ShareVolume
from consensus.log.feature_levels import SOURCE_HOMES
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.ownership import Person
from consensus.model.task import Task, TaskState
from consensus.model.volume import Volume
from consensus.model.volume_copies import copy_id
from consensus.queries.backups.stack_backups import is_excluded
from consensus.queries.mount_sources.folder_shares import (
    NotShareable,
    SharedFolder,
    find_share_in_progress,
    list_placed_users,
    list_share_losses,
    list_share_obstacles,
    locate_folder,
    plan_backup_settings,
)
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.store.state import State
from runtime.volumes.gateway import USAGE
from runtime.volumes.results import VolumeError
from runtime.volumes.sharing.service import CHECK_FOLDER, FINISH_SHARE, MERGE_INTO_FOLDER, KeptFiles, ShareRequest
from runtime.volumes.undo.folder_guard import STOP_MARGIN_S

_START_TIMEOUT_S = 60.0


class ShareBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to share a volume's folder.

    Attributes:
        node: the node with the folder. Required only if the stack was deployed from several nodes.
        accept_losses: whether to proceed although the response has `losses`.
        dry_run: whether only to check the request, and list the losses.
    """

    node: str | None = None
    accept_losses: bool = False
    dry_run: bool = False


class SetAsideFiles(Struct, frozen=True, kw_only=True):
    """A directory on the node with versions of files that are not in the shared folder.

    Attributes:
        files: the first 20 of the `total` relative paths.
    """

    directory: str
    files: list[str]
    total: int


class SharedVolume(Struct, frozen=True, kw_only=True):
    """The folder that is a volume's data.

    Attributes:
        losses: the protections that end, and the files that do not stay live.
        kept_copy: the retained copy of the volume's previous data, or "".
        set_aside: the files that differed between the folder and the volume.
    """

    name: str
    node_id: str
    path: str
    message: str
    losses: list[str] = []
    kept_copy: str = ""
    set_aside: list[SetAsideFiles] = []
    warnings: list[str] = []


async def share_volume(call: Call) -> Response:
    """Make the folder from which a volume was deployed its live data, so that other projects can mount it.

    The folder must be on a node. The volume's containers stop while its files are copied there, and the volume becomes
    a hostpath volume. Its previous data and all files that differ are kept. Repeating an interrupted request finishes
    it.
    """
    volume = call.require_row_named_in_path(call.state.volumes, "volume_name", "volume")
    authorise_host_path_restore(call, "volume_name")
    body = await call.decode_body(ShareBody) if await call.has_body() else ShareBody()
    require_feature_level(call.state.feature_level, SOURCE_HOMES)
    if body.node is not None and body.node not in call.state.nodes:
        raise InvalidRequest(f"node: there is no node {body.node[:80]!r}")
    await call.confirm_state_current()
    if volume.type == "hostpath" and volume.node_id is not None and body.node in (None, volume.node_id):
        return Response(await _describe_shared_volume(call, volume, dry_run=body.dry_run))
    request = await _plan_share(call, volume, body.node)
    folder, name = request.folder, strip_namespace(volume.name)
    losses = list(list_share_losses(call.state, volume, folder))
    if written := await call.deps.nodes.call(folder.node_id, CHECK_FOLDER, request):
        losses.append(
            f"other containers write to {', '.join(written[:5])}, so their files stay, and the volume's versions of"
            " those files are set aside"
        )
    message = f"Volume {name} would become the folder {folder.path} on node {folder.node_id}"
    answer = SharedVolume(name=name, node_id=folder.node_id, path=folder.path, message=message, losses=losses)
    if body.dry_run:
        return Response(answer)
    if losses and not body.accept_losses:
        argument = format_for_command(volume.name, volume.namespace) + (f" --node {body.node}" if body.node else "")
        raise Conflict(
            f"{message}, but {'; '.join(losses)}. To accept that, run `hivemind volume share {argument} --yes`"
        )
    is_backed_up = not is_excluded(call.state, volume) and plan_backup_settings(call.state, volume, folder) is not None
    message = f"Volume {name} is now the folder {folder.path} on node {folder.node_id}"
    if is_backed_up:
        message += f". The stack's backups include it; a restore replaces it only with `--host-path {folder.path}`"
    answer = replace(answer, message=message)
    return Response(await _switch_to_folder(call, volume, request, answer))


async def _plan_share(call: Call, volume: Volume, node_id: str | None) -> ShareRequest:
    if volume.type != "local" or volume.snapshot:
        kind = "a snapshot" if volume.snapshot else f"of type {volume.type}"
        raise Conflict(f"volume {strip_namespace(volume.name)} is {kind}: only a local volume can become a folder")
    if node_id is not None:
        require_allowed_node(call.state, volume.namespace, node_id)
    try:
        folder = locate_folder(call.state, volume, node_id)
    except NotShareable as error:
        raise Conflict(str(error)) from None
    require_allowed_node(call.state, volume.namespace, folder.node_id)
    if obstacle := next(list_share_obstacles(call.state, volume, folder.node_id), ""):
        raise Conflict(obstacle)
    request = ShareRequest(volume=volume.name, data_node_id=volume.node_id or folder.node_id, folder=folder)
    if not _has_data(call.state, volume):
        return request
    return replace(
        request, size_bytes=(await call.deps.nodes.call(request.data_node_id, USAGE, volume.name)).size_bytes
    )


def _has_data(state: State, volume: Volume) -> bool:
    copy = find_live_copy(state, volume.name, volume.node_id)
    return volume.node_id is not None and (copy is None or copy.status != "new")


async def _switch_to_folder(call: Call, volume: Volume, request: ShareRequest, answer: SharedVolume) -> SharedVolume:
    folder, name = request.folder, strip_namespace(volume.name)
    async with lock_volume(call, volume.name, folder.node_id, f"the sharing of volume {name}", holds_tasks=True):
        state = call.deps.replica.state
        present, operation = state.volumes.get(volume.name), find_share_in_progress(state, volume)
        if present != volume or operation is None:
            raise Conflict(f"volume {name} was changed while the request waited: try again")
        running = {task.app for task in list_placed_users(state, volume.name) if _is_running(task)}
        await _stop_containers(call, volume)
        state = call.deps.replica.state
        copy, has_data = find_live_copy(state, volume.name, volume.node_id), _has_data(state, volume)
        engine_name = "" if copy is None else copy.engine_name
        try:
            kept = await call.deps.nodes.call(folder.node_id, MERGE_INTO_FOLDER, replace(request, has_data=has_data))
        except VolumeError as error:
            raise type(error)(
                f"{error}. Volume {name} still has the live data; repeat the command to finish"
            ) from error
        await call.propose(
            ShareVolume(
                name=volume.name,
                operation=operation.id,
                copied=engine_name,
                node_id=folder.node_id,
                path=folder.path,
                parts=folder.parts,
                person=Person(user_id=call.identity.user_id),
            )
        )
    call.note(answer.message)
    warnings = []
    try:
        await call.deps.nodes.call(folder.node_id, FINISH_SHARE, request)
    except VolumeError as error:
        warnings.append(f"a temporary file stays next to the folder until you repeat the command: {error}")
    warnings += await _wait_until_running(call, running, folder.stack)
    return replace(
        answer, warnings=warnings, kept_copy=copy_id(engine_name) if has_data else "", set_aside=_to_views(kept)
    )


async def _stop_containers(call: Call, volume: Volume) -> None:
    """Have the cluster replace the volume's containers, and wait until they are gone. The replacements stay pending."""
    replica = call.deps.replica
    users = list_placed_users(replica.state, volume.name)
    if run := next((task.run for task in users if task.run), ""):
        raise Conflict(f"volume {strip_namespace(volume.name)} is used by run {run}: wait for it to finish")
    if not users:
        return
    specs = [replica.state.resolve_task_spec(task) for task in users]
    # Not `call.propose`: the request's Idempotency-Key belongs to its last command.
    await call.deps.proposer.propose(RemoveTasks([task.id for task in users]))
    # Services that depend on each other stop one after the other.
    with trio.move_on_after(STOP_MARGIN_S + sum(each.drain_timeout_s + each.stop_grace_period_s for each in specs)):
        while list_placed_users(replica.state, volume.name):
            await replica.watch.wait_past_index(replica.watch.index)
        return
    raise Conflict(f"the containers of volume {strip_namespace(volume.name)} do not stop, so no file was changed")


def _is_running(task: Task) -> bool:
    return task.wanted and task.status.state is TaskState.RUNNING


async def _wait_until_running(call: Call, apps: set[str], stack: str) -> list[str]:
    """Wait until each app has a running container again. Return a warning if that takes long."""
    replica = call.deps.replica

    def list_waiting() -> list[str]:
        return sorted(
            strip_namespace(app) for app in apps if not any(map(_is_running, replica.state.list_app_tasks(app)))
        )

    with trio.move_on_after(_START_TIMEOUT_S):
        while list_waiting():
            await replica.watch.wait_past_index(replica.watch.index)
    waiting = ", ".join(list_waiting())
    return [f"not running yet: {waiting}; `hivemind stack ps {stack}` shows why"] if waiting else []


async def _describe_shared_volume(call: Call, volume: Volume, *, dry_run: bool) -> SharedVolume:
    """Describe a volume that is a folder already, perhaps after a request whose response was lost."""
    name, node_id, path = strip_namespace(volume.name), str(volume.node_id), str(volume.path)
    folder = SharedFolder(stack=volume.namespace, node_id=node_id, path=path)
    request = ShareRequest(volume=volume.name, data_node_id=node_id, folder=folder)
    kept = [] if dry_run else await call.deps.nodes.call(node_id, FINISH_SHARE, request)
    message = f"Volume {name} is already the folder {path} on node {node_id}"
    return SharedVolume(name=name, node_id=node_id, path=path, message=message, set_aside=_to_views(kept))


def _to_views(kept: list[KeptFiles]) -> list[SetAsideFiles]:
    return [SetAsideFiles(directory=each.directory, files=each.files, total=each.total) for each in kept]


ROUTES = (
    Route(
        method="POST",
        path="/volumes/{volume_name}/share",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=share_volume,
        owner=RouteTargetRow("volumes", "volume_name"),
        body=ShareBody,
        answer=SharedVolume,
        batchable=False,
        replicated=False,
    ),
)
