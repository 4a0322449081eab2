"""Moves of host paths and hostpath volumes to another node. Nothing is copied, so the files must be there already."""

from msgspec import Struct

from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest, NotFound, require_feature_level
from api.http.responses import Response
from api.resources.route import Route
from api.restores.host_paths import authorise_host_path_restore
from consensus.authorization.access import Access
from consensus.commands import BindVolume, MoveHostPath
from consensus.log.feature_levels import HOST_PATH_HOMES, HOST_PATH_MOVES
from consensus.model.host_path_home import can_have_home
from consensus.model.mounts import AbsolutePath, normalize_path
from consensus.model.node import NodeStatus
from consensus.model.volume import Volume
from consensus.queries.volumes.copy_records import explain_immovable_host_path, is_node_lost_or_removed
from consensus.queries.volumes.host_path_homes import format_workloads, list_overlapping_homes
from consensus.queries.volumes.host_path_moves import (
    PathMove,
    explain_early_move,
    explain_move_refusal,
    is_written,
    list_move_warnings,
    plan_path_move,
)
from consensus.store.state import State
from runtime.volumes.mounting.host_paths import FIND_PATHS


class HostPathMoveBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The host path `path`, and the `node` that now has its files."""

    path: AbsolutePath
    node: str


class HostPathMoved(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The new location of a host path. `warnings` name the apps and jobs that stay, or that cannot start yet."""

    path: str
    node_id: str
    message: str
    warnings: list[str] = []


async def move_host_path(call: Call) -> Response:
    """Let the apps and jobs of all stacks use a host path, and the paths inside it, on another node.

    Nothing is copied, so the path must exist there. Its users on available nodes must be stopped.
    """
    body = await call.decode_body(HostPathMoveBody)
    state, path = call.state, normalize_path(body.path)
    if ".." in path.split("/") or "\0" in path:
        raise InvalidRequest(f"path: expected an absolute path without '..', got {path[:200]!r}")
    if not can_have_home(path):
        raise InvalidRequest(f"path: expected a directory or file with data, got the system path {path[:200]!r}")
    require_ready_node(state, body.node)
    require_feature_level(state.feature_level, HOST_PATH_HOMES)
    plan = plan_path_move(state, path, body.node)
    if not (list_overlapping_homes(state, path) or plan.volumes or is_written(state, path)):
        raise NotFound(f"path: expected a host path that an app or job writes to, got {path[:200]!r}")
    await _check_move(call, plan)
    await call.propose(MoveHostPath(path, body.node))
    message = f"Host path {path} is now used on {body.node}{_describe_followers(state, plan)}; nothing was copied"
    warnings = list(list_move_warnings(state, plan))
    return Response(HostPathMoved(path=path, node_id=body.node, message=message, warnings=warnings))


async def move_host_path_volume(call: Call, volume: Volume, node_id: str) -> tuple[str, list[str]]:
    """Let a hostpath volume use the directory of the same path on another node. Return the message and warnings."""
    state, path = call.state, normalize_path(volume.path or "")
    authorise_host_path_restore(call, "node")
    require_feature_level(state.feature_level, HOST_PATH_MOVES)
    if volume.node_id is not None and not is_node_lost_or_removed(state, volume.node_id):
        raise Conflict(explain_immovable_host_path(volume))
    plan = PathMove(path, node_id, volume.node_id, [], [], {})
    if state.feature_level >= HOST_PATH_HOMES:
        plan = plan_path_move(state, path, node_id, volume.node_id)
    await _check_move(call, plan, volume)
    await call.propose(BindVolume(volume.name, volume.node_id, node_id))
    source = f" from {volume.node_id}" if volume.node_id else ""
    message = (
        f"Volume now uses {volume.path} on {node_id}{_describe_followers(state, plan)}; nothing was copied{source}"
    )
    return message, list(list_move_warnings(state, plan))


def require_ready_node(state: State, node_id: str) -> None:
    """Raise InvalidRequest unless the node is ready."""
    node = state.nodes.get(node_id)
    if node is None or node.status is not NodeStatus.READY:
        raise InvalidRequest(f"node: expected a node that is ready, got {node_id!r}")


async def _check_move(call: Call, plan: PathMove, volume: Volume | None = None) -> None:
    """Raise Conflict if a user of the path prevents the move, or if the new node lacks a directory."""
    if reason := explain_move_refusal(call.state, plan, volume) or explain_early_move(call.state, plan, call.now_s):
        raise Conflict(reason)
    paths = sorted({plan.path, *(normalize_path(each.path or "") for each in plan.volumes)})
    found = await call.deps.nodes.call(plan.node_id, FIND_PATHS, paths)
    if missing := [path for path in paths if path not in found]:
        raise Conflict(
            f"node: {missing[0]} does not exist on node {plan.node_id}: put the files there first. If a stack backs"
            f" them up, `hivemind backup restore STACK --host-path {plan.node_id}:{missing[0]}` restores them with"
            " that stack"
        )


def _describe_followers(state: State, plan: PathMove) -> str:
    return f", for {format_workloads(state, plan.followers)}" if plan.followers else ""


ROUTES = (
    Route(
        method="POST",
        path="/host-paths/move",
        access=Access.ADMIN,
        permission="nodes:update",
        handler=move_host_path,
        body=HostPathMoveBody,
        answer=HostPathMoved,
        replicated=False,
    ),
)
