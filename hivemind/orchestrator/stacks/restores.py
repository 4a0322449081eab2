"""Decides the next step of restoring a stack from a backup. `hivemind.stack_drivers.restores` executes it."""

import enum
import math

from consensus.clock_steps import NO_STEPS, ClockJumps
from consensus.commands import AdvanceRestore, PlaceRestore, ReleaseRestore
from consensus.model.restore import Restore, RestoreStatus
from consensus.queries.backups.restores import (
    find_volume_key,
    list_running_tasks,
    map_missing_images,
)
from consensus.queries.backups.undo_copies import get_undo_retention_s
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.operations.operation_conflicts import find_restore_conflict
from consensus.queries.stacks.restore_progress import list_pending_promotions, measure_restore_progress
from consensus.queries.volumes.copy_records import is_member, is_node_lost_or_removed
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.store.state import State
from hivemind.orchestrator.stacks.restore_forecast import predict_restore
from hivemind.orchestrator.stacks.restore_placement import NoPlace
from hivemind.orchestrator.stacks.stack_deploys import Wait, make_failure_records

NODE_TIMEOUT_S = 600.0
"""How long a restore waits for a lost node, which may be rebooting."""
STOPPED_NODE_TIMEOUT_S = 120.0
"""How long a restore waits for a lost node while the stack is stopped and could run on its current data."""
BLOCKER_TIMEOUT_S = 60.0
"""Minimum time that a restore waits for the restored stack to become able to start."""
STOP_LIMIT_S = 900.0
CLOSED_LIMIT_S = 120.0
"""Time after which the stack's domains reopen even if a service is still starting.

The service may need those domains in order to start, for example for single sign-on.
"""


class RestoreStep(enum.Enum):
    LOAD_IMAGES = enum.auto()
    STOP = enum.auto()
    SWAP = enum.auto()


Decision = RestoreStep | PlaceRestore | AdvanceRestore | ReleaseRestore | Wait


def decide_restore_step(state: State, row: Restore, now_s: float, steps: ClockJumps = NO_STEPS) -> Decision:
    """Return the next step of a restore that is in progress, or that can still be undone."""
    if row.finished_at_s is not None:
        end_s = math.inf if row.lacks_data or row.previous is None else row.finished_at_s + get_undo_retention_s(state)
        end_s += steps.delay_s(row.finished_at_s)
        return Wait(end_s) if now_s < end_s else ReleaseRestore(row.id)
    if (
        row.status is not RestoreStatus.STARTING
        and (waiting := _wait_or_fail_for_lost_nodes(state, row, now_s)) is not None
    ):
        return waiting
    if row.status is RestoreStatus.FETCHING:
        return _decide_step_while_fetching(state, row, now_s)
    if row.status is RestoreStatus.STOPPING:
        waits = [f"container {each.id} did not stop" for each in list_running_tasks(state, row)[:1]]
        waits += (
            f"copying the excluded files of {each.name} took too long"
            for each in row.volumes
            if each.awaits_excluded_files
        )
        return _wait_then_fail(row, now_s, row.step_at_s + STOP_LIMIT_S, waits[0]) if waits else RestoreStep.SWAP
    return Wait() if state.is_namespace_suspended(row.stack) else _decide_step_after_data_swap(state, row, now_s)


def make_failure_command(row: Restore, reason: str) -> AdvanceRestore:
    return AdvanceRestore(row.id, row.version, RestoreStatus.FAILED, reason)


def _wait_then_fail(row: Restore, now_s: float, due_s: float, reason: str) -> AdvanceRestore | Wait:
    return Wait(due_s) if now_s < due_s else make_failure_command(row, reason)


def _wait_or_fail_for_lost_nodes(state: State, row: Restore, now_s: float) -> AdvanceRestore | Wait | None:
    busy = [
        (each.node_id, f"volume {each.name}") for each in row.volumes if not row.is_swapped or each.awaits_dump_load
    ]
    # The only node of a restored cluster may not have registered yet.
    if row.kind != "cluster":
        busy += ((each.node_id, f"host path {each.path}") for each in row.paths if not each.is_applied)
    for node_id, what in busy:
        if not node_id or not is_node_lost_or_removed(state, node_id):
            continue
        if not is_member(state, node_id):
            return make_failure_command(row, f"node {node_id}, to which {what} was being restored, was removed")
        is_stopped = row.status is RestoreStatus.STOPPING and not row.lacks_data
        due_s = state.nodes[node_id].status_since_s + (STOPPED_NODE_TIMEOUT_S if is_stopped else NODE_TIMEOUT_S)
        return _wait_then_fail(row, now_s, due_s, f"node {node_id}, to which {what} was being restored, is lost")
    return None


def _decide_step_while_fetching(state: State, row: Restore, now_s: float) -> Decision:
    # Volumes that are mounted with a promoted one must follow it to its new node.
    for each in list_pending_promotions(state, row):
        group = find_volume_group(state, find_volume_key(state, row.stack, each.name))
        failover = None if group is None else group.failover
        if failover is not None and failover.ordered:
            return _wait_then_fail(row, now_s, row.step_at_s + NODE_TIMEOUT_S, f"no replica of {each.name} took over")
        problem = (failover and failover.problem) or "its new node was lost"
        return make_failure_command(row, f"the replica of volume {each.name} cannot take over: {problem}")
    # Images come first, because a database's WAL is replayed by its own image.
    if map_missing_images(state, row):
        return RestoreStep.LOAD_IMAGES
    is_placed, is_fetched = all(each.node_id for each in row.volumes), row.is_fetched
    # A cordon or a full disk may end before the download does.
    if is_placed and not (is_fetched or any(state.nodes[each.node_id].draining for each in row.volumes)):
        return Wait()
    # This wait has no time limit, so clear any earlier blocker.
    if is_fetched and find_restore_conflict(state, row) is not None:
        return AdvanceRestore(row.id, row.version, RestoreStatus.FETCHING) if row.obstacle else Wait()
    try:
        found = predict_restore(state, row)
    except NoPlace as error:
        # The nodes of a restored cluster have yet to start.
        patience_s = math.inf if row.kind == "cluster" else STOPPED_NODE_TIMEOUT_S
        return _wait_then_fail(row, now_s, row.step_at_s + patience_s if error.is_temporary else now_s, str(error))
    if found.obstacle and (is_fetched or not is_placed):
        return postpone_or_fail_restore(row, found.obstacle, now_s)
    if found.volumes != row.volumes:
        return PlaceRestore(row.id, row.version, found.volumes)
    return RestoreStep.STOP if is_fetched else Wait()


def postpone_or_fail_restore(row: Restore, obstacle: str, now_s: float) -> AdvanceRestore | Wait:
    """Record why the stack must keep serving, and fail the restore if that persists.

    The timeout is at least as long as the download took, so that a long download is not abandoned quickly.
    """
    if obstacle != row.obstacle:
        return AdvanceRestore(row.id, row.version, RestoreStatus.FETCHING, obstacle)
    patience_s = max(BLOCKER_TIMEOUT_S, row.step_at_s - row.created_at_s)
    return _wait_then_fail(row, now_s, row.step_at_s + patience_s, obstacle)


def _decide_step_after_data_swap(state: State, row: Restore, now_s: float) -> Decision:
    for each in (each for each in row.volumes if each.awaits_dump_load):
        app = find_row_by_name(state, "apps", row.stack, each.app)
        if app is None or not (app.spec.replicas or app.spec.is_global):
            return make_failure_command(
                row, f"the dump of volume {each.name} needs the app {each.app}, which is stopped or deleted"
            )
    services = measure_restore_progress(state, row, now_s)
    if failures := make_failure_records(state, [each for each in services if each.state == "failed"]):
        message = "; ".join(each.message for each in failures)
        # Setting `failures` implies that the data is complete, so omit them otherwise.
        return AdvanceRestore(
            row.id, row.version, RestoreStatus.FAILED, message, () if row.lacks_data else tuple(failures)
        )
    due_s = [each.due_at_s for each in services if each.state == "waiting"]
    if row.status is RestoreStatus.LOADING:
        return Wait(min(due_s, default=math.inf))
    if not due_s:
        # Open the domains first, so that the proxies can update before anybody is told of the success.
        return AdvanceRestore(row.id, row.version, RestoreStatus.SUCCEEDED if row.opens_early else row.status)
    opens_at_s = math.inf if row.opens_early else row.step_at_s + CLOSED_LIMIT_S
    return Wait(min(opens_at_s, *due_s)) if now_s < opens_at_s else AdvanceRestore(row.id, row.version, row.status)
