"""Keeps an alert raised for each kind of persistent problem in this daemon.

The problems are recorded through `runtime.supervision.problems`.
"""

import math
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence

import trio

from consensus import clock
from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.component_alerts import make_alert_subject, split_alert_subject
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.supervision.problems import DESCRIPTIONS, ProblemTracker

CHECK_S = 10.0
REFRESH_S = 600.0
"""How often the reasons shown in active alerts are updated. Each update is a Raft log entry."""
_MAX_REASONS, _MAX_REASON_LENGTH = 3, 300
_KIND = AlertKind.NODE_PROBLEM


def plan_problem_alerts(
    state: State, node_id: str, lasting: Mapping[str, Sequence[str]], *, refresh: bool
) -> Iterator[RaiseAlert | ResolveAlert]:
    """Yield the commands that make the node's alerts match `lasting`, which maps event names to reasons."""
    problems = {
        event.replace("_", "-"): _make_node_problem(node_id, event, reasons) for event, reasons in lasting.items()
    }
    subjects = (split_alert_subject(alert.topic[1]) for alert in state.list_alerts(_KIND))
    for name in sorted({name for owner, name in subjects if owner == node_id} | problems.keys()):
        subject = make_alert_subject(node_id, name)
        yield from reconcile_alert(state, _KIND, subject, problems.get(name), clock.now_s(), refresh=refresh)


def _make_node_problem(node_id: str, event: str, reasons: Sequence[str]) -> ObservedProblem:
    failure, step = DESCRIPTIONS[event]
    named = [reason[:_MAX_REASON_LENGTH] for reason in reasons[:_MAX_REASONS]]
    if reasons[_MAX_REASONS:]:
        named.append(f"{len(reasons) - _MAX_REASONS} more")
    return ObservedProblem(
        Severity.WARNING, f"node/{node_id}", f"node {node_id} {failure} ({'; '.join(named)}): {step}"
    )


class ProblemReporter:
    """Raises and resolves the alerts for this daemon's persistent problems.

    `caught_up` waits until the local state has caught up with the leader.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        problems: ProblemTracker,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._problems = problems
        self._caught_up = caught_up

    async def run(self) -> None:
        """Run until cancelled."""
        await self._caught_up()
        refresh_at_s = -math.inf
        while True:
            now_s = trio.current_time()
            lasting = self._problems.list_persistent() if self._node_id in self._fsm.state.nodes else {}
            if commands := list(
                plan_problem_alerts(self._fsm.state, self._node_id, lasting, refresh=now_s >= refresh_at_s)
            ):
                refresh_at_s = now_s + REFRESH_S
                await try_propose_all(self._proposer, commands)
            else:
                await self._problems.wait_for_any()
            await trio.sleep(CHECK_S)
