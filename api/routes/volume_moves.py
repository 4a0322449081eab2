"""Live migration (handover) of volumes in the storage pool, and the API route that cancels it.

The nodes move the data while the apps keep running. `volume_data.move` starts a move.
"""

import math

from api.dispatch.call import Call
from api.http.errors import Conflict, Unavailable
from api.http.responses import Message, Response
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.volume_copies import authorise_co_mounted_volumes
from consensus.authorization.access import Access
from consensus.commands import BeginHandover, CancelHandover
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.volume import Volume
from consensus.queries.volumes.copy_records import list_tasks_using_volume, tracks_volume_copies
from consensus.queries.volumes.volume_groups import (
    can_have_pool,
    find_comounted_volumes,
    find_volume_group,
    is_in_pool,
    list_volumes_with_data_on,
)
from consensus.store.state import State


def needs_live_move(state: State, volume: Volume, to: str) -> bool:
    """Return whether the volume should be moved live, by a handover.

    Otherwise it is transferred as an archive, which requires stopping its apps.
    """
    group = find_volume_group(state, volume.name)
    if group is not None and (group.mirrors or group.handover is not None):
        return True
    if volume.snapshot or not is_in_pool(state, volume.name) or _list_volumes_outside_pool(state, volume):
        return False
    # An archive can also be sent to a node that has no pool or is in maintenance.
    is_possible = can_have_pool(state, to) and state.nodes[to].schedulable
    has_data = bool(list_volumes_with_data_on(state, [volume.name], str(volume.node_id)))
    return has_data and (is_possible or bool(list_tasks_using_volume(state, volume.name)))


def suggest_live_move(state: State, volume: Volume) -> str:
    """Return advice on enabling a live move, to append to the error about a volume that is in use.

    The result is empty if a live move is not possible.
    """
    names = _list_volumes_outside_pool(state, volume) if tracks_volume_copies(state) and not volume.snapshot else []
    commands = [
        f"`hivemind volume update {format_for_command(name, state.volumes[name].namespace)} --pooled`" for name in names
    ]
    return f", or let it move while they run, after {' and '.join(commands)}" if commands else ""


def _list_volumes_outside_pool(state: State, volume: Volume) -> list[str]:
    """List the volumes whose data is outside the storage pool, among `volume` and the volumes mounted with it."""
    names = list_volumes_with_data_on(state, find_comounted_volumes(state, volume.name), str(volume.node_id))
    return [name for name in names if not is_in_pool(state, name)]


async def run_live_move(call: Call, volume: Volume, to: str) -> list[str]:
    """Move the volume and the volumes grouped with it to node `to`, and wait until the move has finished.

    Returns the names of the other volumes that moved.

    The move continues even if the request ends.

    Raises:
        ApiError: the move was refused, abandoned or cancelled, or this daemon is stopping.
    """
    authorise_co_mounted_volumes(call, volume)
    await call.propose(BeginHandover(volume.name, to))
    replica, name = call.deps.replica, strip_namespace(volume.name)
    group = find_volume_group(replica.state, volume.name)
    others = [] if group is None else [each for each in group.volumes if each != volume.name]
    with call.services.closing.wait_scope(math.inf):
        while group is not None and group.handover is not None and group.handover.to == to:
            await replica.watch.wait_past_index(replica.watch.index)
            group = find_volume_group(replica.state, volume.name)
        moved = replica.state.volumes.get(volume.name)
        if moved is not None and moved.node_id == to:
            return others
        setback = None if group is None else group.setback
        problem = "the move has ended, or the volume was deleted" if setback is None else setback.problem
        raise Conflict(f"volume {name!r} was not moved to node {to}: {problem}")
    command = f"hivemind volume info {format_for_command(volume.name, volume.namespace)}"
    raise Unavailable(f"this node is stopping; the move of volume {name!r} continues: see `{command}`")


async def cancel_volume_move(call: Call) -> Response:
    """Cancel the move of a volume in the storage pool.

    The volume stays on its current node, and any apps that the move had stopped restart there.
    """
    volume = call.require_row_named_in_path(call.state.volumes, "volume_name", "volume")
    authorise_co_mounted_volumes(call, volume)
    name, group = strip_namespace(volume.name), find_volume_group(call.state, volume.name)
    if group is None or group.handover is None:
        raise Conflict(f"volume {name!r} is not being moved")
    if group.handover.reason == "drain":
        raise Conflict(f"volume {name!r} moves because its node is drained: `hivemind node activate {group.writer}`")
    if group.handover.reason == "pool":
        raise Conflict(f"volume {name!r} moves into the storage pool, because it is pooled or replicated")
    await call.propose(CancelHandover(volume.name, group.handover.since_s, "a user cancelled the move"))
    return Response(Message(name=name, message=f"Move cancelled: the volume stays on node {group.writer}"))


ROUTES = (
    Route(
        method="DELETE",
        path="/volumes/{volume_name}/move",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=cancel_volume_move,
        answer=Message,
        subject=RouteTargetRow("volumes", "volume_name"),
    ),
)
