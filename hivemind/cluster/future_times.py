"""On the leader: finds the timestamps that a wrong clock has dated in the future, and has them corrected."""

from __future__ import annotations

import math
from collections.abc import Callable

import structlog
import trio

from consensus.clock import SETTLED_S, TOLERANCE_S, Clock
from consensus.commands import RewindTimes
from consensus.log.features import COMMANDS_SINCE
from consensus.queries.future_times import list_future_s, make_rewind
from consensus.replica.attempts import try_command
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from consensus.store.timestamps import list_rows

log = structlog.get_logger()

LOOK_S = 5.0
SEARCH_S = 3600.0
"""A search reads all rows. It also runs when a node begins to lead, and when its time has gone back."""


async def correct_future_times(clock: Clock, fsm: StateMachine, proposer: Proposer, leads: Callable[[], bool]) -> None:
    """Run until cancelled."""
    right_since_s = seen_s = clock.now_s()
    due_s = -math.inf
    while True:
        await trio.sleep(LOOK_S)
        before_s, seen_s = seen_s, clock.now_s()
        if seen_s < before_s - TOLERANCE_S:
            right_since_s, due_s = seen_s - LOOK_S, -math.inf
        if not leads():
            due_s = -math.inf
        elif trio.current_time() >= due_s and clock.is_trusted:
            if fsm.state.feature_level < COMMANDS_SINCE[RewindTimes]:
                continue
            # What has happened since the correction of the clock must stay later.
            command = make_rewind(fsm.state, seen_s, max(right_since_s - 1.0, seen_s - 2 * SETTLED_S))
            if await trio.to_thread.run_sync(_is_needed, fsm.state, command):
                log.warning("future_times_found", action="setting them back")
                if not (await try_command(proposer, command)).is_answered:
                    continue
            due_s = trio.current_time() + SEARCH_S


def _is_needed(state: State, command: RewindTimes) -> bool:
    """Blocks. A new leader must not miss heartbeats while it inspects the row types for the first time."""
    return any(list_future_s(row, command) for _, row in list_rows(state))
