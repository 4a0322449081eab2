"""Keeps an alert raised for each failing component of this daemon.

The node proposes these alerts itself, because the failing component may be the leader's orchestrator.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence

import trio

from consensus import clock
from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.component_alerts import SAFE_MODE, list_failing_components, make_alert_subject
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.backoff import Backoff
from runtime.supervision.failures import Failure, FailureTracker

_MAX_LISTED_UNITS = 3
_PAUSE_S = 1.0
"""Minimum interval between reports, so that a flood of errors does not become a flood of Raft log entries."""


class ComponentFailureReporter:
    """Keeps the cluster's alerts about this node's components in sync with `failures`.

    Args:
        caught_up: waits until the local state has caught up with the leader.
        safe_mode: whether the daemon runs without its optional components, which also raises an alert.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        failures: FailureTracker,
        caught_up: Callable[[], Awaitable[None]],
        *,
        safe_mode: bool = False,
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._failures = failures
        self._caught_up = caught_up
        self._safe_mode = safe_mode

    def list_failing_component_names(self) -> list[str]:
        """Return the names of the components that are failing now. Works without a leader."""
        return list(self._describe_failures(self._failures.list_current()))

    async def run(self) -> None:
        """Run until cancelled."""
        await self._caught_up()
        pauses = Backoff(first_s=_PAUSE_S, last_s=10.0)
        while True:
            if self._node_id not in self._fsm.state.nodes:
                await self._fsm.wait_for_change(nodes=self._fsm.state.nodes)
            elif commands := list(self._plan_alerts(self._fsm.state)):
                if await try_propose_all(self._proposer, commands):
                    pauses.reset()
                await trio.sleep(pauses.next_delay_s())
            else:
                await self._failures.wait_changed()

    def _plan_alerts(self, state: State) -> Iterator[RaiseAlert | ResolveAlert]:
        problems = self._describe_failures(self._failures.list_current())
        raised = {part for node_id, part in list_failing_components(state.alerts.values()) if node_id == self._node_id}
        for part in sorted(raised | problems.keys()):
            subject = make_alert_subject(self._node_id, part)
            yield from reconcile_alert(state, AlertKind.PART_FAILED, subject, problems.get(part), clock.now_s())

    def _describe_failures(self, current: Mapping[str, Sequence[Failure]]) -> dict[str, ObservedProblem]:
        node = f"node {self._node_id}"
        resource, problems = f"node/{self._node_id}", {}
        for part, failures in current.items():
            causes = [
                f"{each.unit}: {each.cause}" if each.unit else each.cause for each in failures[:_MAX_LISTED_UNITS]
            ]
            if len(failures) > _MAX_LISTED_UNITS:
                causes.append(f"{len(failures) - _MAX_LISTED_UNITS} more")
            severity = Severity.WARNING if all(each.unit for each in failures) else Severity.CRITICAL
            message = f"{node}: component {part} is failing ({'; '.join(causes)}); the node's log has the traceback"
            problems[part] = ObservedProblem(severity, resource, message)
        if self._safe_mode:
            message = (
                f"{node} runs in safe mode: it does not start, stop or check containers, and schedules nothing while"
                " it is the leader; restart it without --safe-mode"
            )
            problems[SAFE_MODE] = ObservedProblem(Severity.CRITICAL, resource, message)
        return problems
