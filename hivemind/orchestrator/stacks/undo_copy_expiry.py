"""Expires the old volume data that was kept for undoing a restore or a deploy.

A copy expires when its retention time is over, or when its space is needed.
"""

import math

from consensus.clock_steps import NO_STEPS, ClockJumps
from consensus.commands import ExpireKeptCopy
from consensus.queries.backups.undo_copies import compute_expiry_s, list_surplus, may_delete_undo_copy
from consensus.store.state import State


def plan_expiry(state: State, wall_s: float, steps: ClockJumps = NO_STEPS) -> tuple[list[ExpireKeptCopy], float]:
    """Return the expiry commands, and when to plan again if nothing changes. Times are Unix seconds."""
    ends_s = {
        copy.id: compute_expiry_s(state, copy) + steps.delay_s(copy.kept_at_s)
        for copy in state.kept_copies.values()
        if may_delete_undo_copy(state, copy)
    }
    if not ends_s:
        return [], math.inf
    over = {key for key, end_s in ends_s.items() if end_s <= wall_s}
    over.update(copy.id for copy in list_surplus(state) if copy.id in ends_s)
    due_s = min((end_s for key, end_s in ends_s.items() if key not in over), default=math.inf)
    return [ExpireKeptCopy(key) for key in sorted(over)], due_s
