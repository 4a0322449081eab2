"""Leader task that handles stored timestamps that lie in the future because a clock was wrong.

Timers whose start is in the future are restarted automatically. Future event and expiry times only raise an alert, and
an admin must request their correction: a clock that used to be ahead is indistinguishable from a clock that is now
behind.
"""

import math
from collections.abc import Callable

import structlog
import trio

from consensus.clock import Clock
from consensus.commands import RewindTimes, RewindWaits
from consensus.log.feature_levels import COMMANDS_SINCE
from consensus.model.alert import AlertKind, Severity
from consensus.model.sizes_and_durations import format_duration
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.queries.future_timestamps import (
    AHEAD_S,
    find_future_timestamps,
    list_row_future_timestamps,
    reset_future_waits,
)
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from consensus.store.timestamps import list_rows_with_timestamps

log = structlog.get_logger()

POLL_S = 5.0
SEARCH_S = 3600.0
"""Interval between scans, each of which reads all rows.

A scan also runs when a node becomes the leader, and after cluster time jumps.
"""
ALERT_SEARCH_S = 60.0
"""Interval between scans while there are timestamps in the future."""


async def watch_future_timestamps(
    clock: Clock, fsm: StateMachine, proposer: Proposer, leads: Callable[[], bool]
) -> None:
    """Scan periodically for future timestamps while this node is the leader. Runs until cancelled."""
    due_s, searched = -math.inf, None
    while True:
        await trio.sleep(POLL_S)
        basis = clock.steps, fsm.state.feature_level
        if not leads() or fsm.state.feature_level < COMMANDS_SINCE[RewindTimes]:
            due_s = -math.inf
        elif (trio.current_time() >= due_s or basis != searched) and clock.is_trusted:
            due_s, searched = trio.current_time() + await _restart_future_timers_and_alert(clock, fsm, proposer), basis


async def _restart_future_timers_and_alert(clock: Clock, fsm: StateMachine, proposer: Proposer) -> float:
    """Restart future-dated timers and update the alert. Return the seconds until the next scan."""
    # In a thread, because a new leader must not miss heartbeats while it inspects the row types for the first time.
    if (rewind := await trio.to_thread.run_sync(_plan_timer_restart, fsm.state, clock.now_s())) is not None:
        log.warning("future_times_found", action="restarting waits")
        if not (await try_propose(proposer, rewind)).is_answered:
            return 0.0
    now_s = clock.now_s()
    future_s = await trio.to_thread.run_sync(find_future_timestamps, fsm.state, now_s)
    problem = _describe_future_times(max(future_s) - now_s) if future_s else None
    for command in reconcile_alert(fsm.state, AlertKind.FUTURE_TIMESTAMPS, "", problem, now_s, refresh=False):
        if not (await try_propose(proposer, command)).is_answered:
            return 0.0
    return ALERT_SEARCH_S if future_s else SEARCH_S


def _plan_timer_restart(state: State, now_s: float) -> RewindWaits | RewindTimes | None:
    """Return the command that restarts future-dated timers, or None if there are none. Reads all rows."""
    if state.feature_level < COMMANDS_SINCE[RewindWaits]:
        older = RewindTimes(after_s=now_s + AHEAD_S, to_s=now_s, only_waits=True)
        return (
            older
            if any(list_row_future_timestamps(row, older) for _, row in list_rows_with_timestamps(state))
            else None
        )
    command = RewindWaits(after_s=now_s + AHEAD_S, to_s=now_s)
    return (
        command
        if any(reset_future_waits(row, command) is not row for _, row in list_rows_with_timestamps(state))
        else None
    )


def _describe_future_times(ahead_s: float) -> ObservedProblem:
    message = (
        f"stored timestamps were found up to {format_duration(ahead_s)} in the future, which delays expiries and some"
        " timeouts. If the clocks are behind, set them. If they are right now, run `hivemind cluster"
        " correct-timestamps`"
    )
    return ObservedProblem(Severity.WARNING, "cluster", message)
