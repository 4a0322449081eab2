"""Moves running replicas to better nodes, after nodes were added or load became unbalanced.

Only one replica moves at a time in the whole cluster. Its replacement starts first, and the old replica stops once the
new one is serving (`rolling`), so an app never has fewer serving replicas than before. If the replacement does not
begin to serve within MOVE_TIMEOUT_S, the move is cancelled.
"""

from collections.abc import Iterable

from consensus.commands import CancelMove, MoveTask
from consensus.model.replica_move import Move
from consensus.model.scheduler_settings import SchedulerSettings
from consensus.model.setting import read_settings_section
from consensus.store.state import State
from hivemind.orchestrator.nodes import mass_loss
from hivemind.orchestrator.scheduler.balance import Balancer
from hivemind.orchestrator.scheduler.capacity import ReservedResourcesCache
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates

MOVE_TIMEOUT_S = 120.0
"""The timeout of a move. Pulling a large image takes about a minute."""


def plan_next_move(
    state: State,
    apps: Iterable[str],
    node_metrics: NodeLoadAndCoordinates,
    cache: ReservedResourcesCache,
    wall_s: float,
) -> list[MoveTask | CancelMove]:
    """Return a command that starts the next move, or cancels one that has timed out.

    Only `apps` are checked for an uneven spread over the nodes.
    """
    moves = list_moves_in_progress(state)
    if moves:
        late = [move.task_id for move in moves if wall_s - move.began_at_s >= MOVE_TIMEOUT_S]
        return [CancelMove(task_id) for task_id in late if state.tasks[task_id].wanted]
    settings = read_settings_section(state.settings, SchedulerSettings)
    if not settings.rebalance or mass_loss.is_rescheduling_paused(state):
        return []
    next_move = Balancer(state, settings, node_metrics, cache, wall_s).next_relocation(apps)
    return [] if next_move is None else [MoveTask(next_move.task.id, next_move.node_id, next_move.reason)]


def list_moves_in_progress(state: State) -> list[Move]:
    """Return the moves whose replacement is not serving yet, or whose old replica is still stopping."""
    return [move for move in state.moves.values() if move.under_way]
