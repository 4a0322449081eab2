"""Raises an alert for each app and job whose spec has an unresolved secret reference.

Such a workload uses the reference's literal text in place of a secret. The API refuses these specs, but version 0.5.0
accepted them. Such workloads keep running, because the application may have stored that text as a password, which only
a person can change.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

import structlog
import trio

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.app_spec import RELEASE_LABEL, STACK_LABEL
from consensus.model.secret import SecretUnavailable
from consensus.model.workload import WorkloadSpec
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.queries.apps import unresolved_secret_references as references
from consensus.queries.apps.unresolved_secret_references import OpenSecret, UnresolvedSecretReference
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.persistent_map import EMPTY, Map
from consensus.store.state import State
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from runtime.supervision.error_boundary import catch_and_report

log = structlog.get_logger()

_KIND = AlertKind.UNRESOLVED_SECRET
_WORKLOADS = ("apps", "jobs")
_PAUSE_S = 1.0
_RETRY_S = 30.0


class SecretReferenceWatcher:
    """The alerting loop, which runs on every node but acts only on the leader.

    `proposer` must submit only to this node's own Raft log.
    """

    def __init__(
        self,
        fsm: StateMachine,
        proposer: Proposer,
        raft: RaftView,
        open_secret: OpenSecret,
        *,
        wall_s: Callable[[], float],
    ) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._raft = raft
        self._open_secret = open_secret
        self._wall_s = wall_s

    async def run(self) -> None:
        """Run until cancelled."""
        await run_while_leader(self._raft, lambda _term: self._watch_as_leader())

    async def _watch_as_leader(self) -> None:
        seen: dict[str, Map[str, Any]] = dict.fromkeys(_WORKLOADS, EMPTY)
        found: dict[str, list[UnresolvedSecretReference]] = {}
        undecided: list[str] = []
        while True:
            state = self._fsm.state
            changed = {key for table in _WORKLOADS for key in getattr(state, table).diff(seen[table])}
            # Retry only one unchecked workload per pass, because a missing key may affect every app in the cluster.
            retried = set(undecided[:1])
            changed |= retried | found.keys()
            found, failed = await self._find_unresolved_references(state, changed)
            undecided = [*(key for key in undecided if key not in changed), *sorted(failed)]
            commands = list(_plan_reference_alerts(state, found, set(undecided), self._wall_s()))
            # While there are findings, watch these tables too: a new version of a file repairs a job, and the advice
            # depends on which secrets exist.
            tables = (*_WORKLOADS, "secrets", "config_files") if found else _WORKLOADS
            seen = {table: getattr(state, table) for table in tables}
            del state, changed
            for command in commands:
                await try_propose(self._proposer, command)
            await trio.sleep(_PAUSE_S)
            with trio.move_on_after(0 if commands or retried - failed else _RETRY_S if undecided else math.inf):
                await self._fsm.wait_for_change(**seen)

    async def _find_unresolved_references(
        self, state: State, keys: set[str]
    ) -> tuple[dict[str, list[UnresolvedSecretReference]], set[str]]:
        """Return the unresolved references by app or job, and the workloads that could not be fully checked."""
        found: dict[str, list[UnresolvedSecretReference]] = {}
        undecided = set()
        for key in sorted(key for key in keys if key in state.apps or key in state.jobs):
            spec, is_checked = _get_workload_spec(state, key), False
            with catch_and_report(f"app {key}"):
                found[key] = list(references.find_unresolved_in_fields(spec))
                try:
                    for version in references.list_mounted_versions(state, spec):
                        found[key] += references.find_unresolved_in_stored_version(
                            state, version, self._open_secret, is_expandable=_is_from_stack_or_chart(spec)
                        )
                    is_checked = True
                except SecretUnavailable as error:
                    # For example, this node has not received the new key of a rotation yet.
                    log.info("references_not_checked", app=key, reason=str(error))
            if not is_checked:
                undecided.add(key)
            await trio.lowlevel.checkpoint()
        return {key: each for key, each in found.items() if each}, undecided


def _get_workload_spec(state: State, key: str) -> WorkloadSpec:
    return state.apps[key].spec if key in state.apps else state.jobs[key].spec


def _is_from_stack_or_chart(spec: WorkloadSpec) -> bool:
    return STACK_LABEL in spec.labels or RELEASE_LABEL in spec.labels


def _plan_reference_alerts(
    state: State, found: dict[str, list[UnresolvedSecretReference]], undecided: set[str], wall_s: float
) -> Iterator[RaiseAlert | ResolveAlert]:
    # By id, because an alert from before the last node's upgrade has no subject.
    kept = set(map(_KIND.get_lifecycle_id, found.keys() | undecided))
    yield from (ResolveAlert(alert.id) for alert in state.list_alerts(_KIND) if alert.id not in kept)
    # The next deploy of a stack needs the variables of all its services.
    needed: dict[str, list[UnresolvedSecretReference]] = defaultdict(list)
    for key, own in found.items():
        if _is_from_stack_or_chart(spec := _get_workload_spec(state, key)):
            needed[spec.namespace] += own
    for key, own in found.items():
        spec, noun = _get_workload_spec(state, key), "app" if key in state.apps else "job"
        if _is_from_stack_or_chart(spec):
            advice = references.suggest_fix_for_stack_files(state, spec.namespace, needed[spec.namespace])
        else:
            advice = references.suggest_fix_for_standalone_spec(spec.namespace, own)
        message = (
            f"{noun} {key} has the {references.describe_unresolved(own)}, so it uses publicly known text"
            " in place of a secret."
            " First change each password or key that the application has stored, such as that of a database or an"
            f" admin account: a deploy does not change those. Then deploy the new values. {advice}"
        )
        yield from reconcile_alert(
            state, _KIND, key, ObservedProblem(Severity.CRITICAL, f"{noun}/{key}", message), wall_s
        )
