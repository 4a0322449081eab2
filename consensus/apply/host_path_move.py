"""Moves the home of a host path to another node, for `volume move` and for a restore of the path."""

from msgspec.structs import replace

from consensus.apply import host_path_home, task
from consensus.apply.draft import Draft
from consensus.commands import MoveHostPath
from consensus.log.feature_levels import HOST_PATH_HOMES
from consensus.model.backup_selection import is_within
from consensus.model.host_path_home import HostPathHome, can_have_home
from consensus.model.mounts import normalize_path
from consensus.model.restore import PathRestore
from consensus.model.volume import Volume
from consensus.outcomes import AnyOutcome, Done, conflict, invalid
from consensus.queries.volumes.copy_records import is_member, is_node_lost_or_removed
from consensus.queries.volumes.host_path_homes import (
    find_home_node,
    has_several_replicas,
    is_lost,
    list_overlapping_homes,
    list_placed_tasks,
    map_path_users,
)
from consensus.queries.volumes.host_path_moves import PathMove, explain_move_refusal, is_written, plan_path_move
from consensus.queries.volumes.single_writer_rule import must_wait_for_lost_node


def move(draft: Draft, command: MoveHostPath) -> AnyOutcome:
    if command.node_id not in draft.state.nodes:
        return invalid(f"node: there is no node {command.node_id!r}")
    return _move_if_allowed(draft, plan_path_move(draft.state, normalize_path(command.path), command.node_id))


def move_volume(draft: Draft, volume: Volume, node_id: str) -> AnyOutcome:
    """Move the directory of a hostpath volume, together with all other users of that directory on its node."""
    plan = plan_path_move(draft.state, normalize_path(volume.path or ""), node_id, volume.node_id)
    outcome = _move_if_allowed(draft, plan, volume)
    if isinstance(outcome, Done) and volume.node_id is not None:
        draft.put(replace(volume, node_id=node_id))  # The plan omits system paths, which have no home.
    return outcome


def _move_if_allowed(draft: Draft, plan: PathMove, volume: Volume | None = None) -> AnyOutcome:
    if reason := explain_move_refusal(draft.state, plan, volume):
        return conflict(reason)
    for directory in plan.volumes:
        draft.put(replace(directory, node_id=plan.node_id))
    _record(draft, plan)
    # Otherwise a replica would continue with the old files if its lost node returned.
    for owner in plan.followers:
        for each in list_placed_tasks(draft.state, owner, plan.path):
            if is_lost(draft.state, str(each.node_id)) and not (
                each.run or each.status.final or must_wait_for_lost_node(draft.state, each)
            ):
                task.release(draft, each)
    return Done()


def record_restore(draft: Draft, stack: str, restored: PathRestore) -> str:
    """Make the node on which a path is restored its home, for the stack and for users whose own node is gone.

    An undo returns to the former home instead. Return the node that the stack has left, or "".
    """
    state, path, node_id = draft.state, restored.path, restored.former_home if restored.origin else restored.node_id
    if state.feature_level < HOST_PATH_HOMES or node_id not in state.nodes:
        return ""
    homes = list_overlapping_homes(state, path)
    if not (homes or is_written(state, path)):
        return ""
    users = {name: spec for name, spec in map_path_users(state, path).items() if not has_several_replicas(state, name)}
    nodes = {name: find_home_node(state, path, name) for name in users}
    own = [name for name, spec in users.items() if spec.namespace == stack]
    if homes and all(nodes[name] == node_id for name in own) and (own or find_home_node(state, path) == node_id):
        return ""
    stranded = [name for name, each in nodes.items() if each is None or is_node_lost_or_removed(state, each)]
    followers = sorted({*own, *set(stranded).intersection(plan_path_move(state, path, node_id).followers)})
    _record(draft, PathMove(path, node_id, None, [], followers, {}))
    if restored.lost_node and is_member(state, restored.lost_node):
        host_path_home.report_left_by_restore(draft, stack, restored)
    return min(filter(None, {nodes[name] for name in own} - {node_id}), default="")


def _record(draft: Draft, plan: PathMove) -> None:
    """Write the new node to the homes that the move covers, and update their alerts."""
    homes = list_overlapping_homes(draft.state, plan.path)
    inside = [home for home in homes if is_within(home.path, plan.path)]
    is_covered = len(inside) == len(homes) > 0 or plan.path in draft.state.host_path_homes
    if not is_covered and can_have_home(plan.path):
        homes.append(HostPathHome(path=plan.path, node_id=plan.node_id))
    elif plan.path not in draft.state.host_path_homes:
        host_path_home.resolve_alert(draft, plan.path)  # The removal of a node has released this home.
    for home in homes:
        current = map_path_users(draft.state, home.path)
        users = {owner: node_id for owner, node_id in home.users.items() if owner in current}
        users |= {
            each: plan.node_id
            for each in plan.followers
            if each in current and not has_several_replicas(draft.state, each)
        }
        is_moved = is_within(home.path, plan.path) and (plan.source is None or home.node_id in (None, plan.source))
        node_id = plan.node_id if is_moved else home.node_id
        moved = replace(home, node_id=node_id, users=users, other_nodes=tuple(sorted(set(users.values()) - {node_id})))
        draft.put(moved)
        if moved.other_nodes:
            host_path_home.report_split(draft, moved)
        else:
            host_path_home.resolve_alert(draft, home.path)
