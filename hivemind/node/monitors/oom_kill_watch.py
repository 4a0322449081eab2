"""Alerts when the kernel's out-of-memory killer has killed a process on this node."""

from collections.abc import Awaitable, Callable
from contextlib import closing

import structlog
import trio

from consensus import clock
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import ALERT_KINDS_SINCE
from consensus.model.alert import AlertKind, Severity
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.node.oom_kills import OomKill, OomKillDetector

log = structlog.get_logger()

CHECK_INTERVAL_S = 5.0
ALERT_DURATION_S = 24 * 3600.0
"""How long the alert stays raised after the last kill, so that a kill at night is still seen by day."""
_KIND = AlertKind.OUT_OF_MEMORY


def make_oom_kill_alert(node_id: str, kill: OomKill, at_s: float) -> ObservedProblem:
    """Build the alert for an out-of-memory kill.

    The time is truncated to minutes, so that a container that is killed repeatedly does not flood the Raft log.
    """
    who = f"the containers of node {node_id} together" if kill.of_containers else f"node {node_id}"
    message = (
        f"{who} ran out of memory at {format_utc(at_s)[:16].replace('T', ' ')} UTC, and the kernel killed"
        f" {f'the process {kill.process}' if kill.process else 'a process'}; `hivemind ps -a` shows the containers"
        " that have exited: give apps memory limits, or the machine more memory. `hivemind alert ack"
        f" {_KIND.get_lifecycle_id(node_id)}` resolves this alert"
    )
    return ObservedProblem(Severity.WARNING, f"node/{node_id}", message)


class OomKillWatch:
    """Polls for out-of-memory kills, and raises and resolves their alert.

    `caught_up` waits until the local state has caught up with the leader.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        open_kills: Callable[[], OomKillDetector],
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._open_kills = open_kills
        self._caught_up = caught_up
        self._unreported: ObservedProblem | None = None
        self._last_kill_s = 0.0

    async def run(self) -> None:
        """Run until cancelled."""
        with closing(self._open_kills()) as kills:
            await self._caught_up()
            while True:
                if (kill := kills.poll()) is not None:
                    log.warning("out_of_memory", of_containers=kill.of_containers, killed=kill.process)
                    self._last_kill_s = clock.now_s()
                    self._unreported = make_oom_kill_alert(self._node_id, kill, self._last_kill_s)
                await self._update_alert()
                await trio.sleep(CHECK_INTERVAL_S)

    async def _update_alert(self) -> None:
        state, now_s = self._fsm.state, clock.now_s()
        if state.feature_level < ALERT_KINDS_SINCE[_KIND] or self._node_id not in state.nodes:
            return
        alert = state.alerts.get(_KIND.get_lifecycle_id(self._node_id))
        is_over = alert is not None and now_s - max(alert.created_at_s, self._last_kill_s) >= ALERT_DURATION_S
        if self._unreported is not None or is_over:
            commands = list(reconcile_alert(state, _KIND, self._node_id, self._unreported, now_s))
            if await try_propose_all(self._proposer, commands):
                self._unreported = None
