"""Raises an alert for each automated object that has stopped because it has no owner with enough permissions.

Pipelines, backup schedules and similar objects act with their owner's permissions. Only the leader runs this check.
"""

import math
from collections.abc import Callable, Iterable
from typing import Any

import trio

from consensus.model.alert import AlertKind, Severity
from consensus.model.ownership import OWNED_TABLES, DelegateKind
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alerts
from consensus.queries.security.delegates import find_delegate, list_delegates
from consensus.queries.security.owner_authorization import explain_stopped_delegate, make_alert_subject
from consensus.queries.security.sso_users import find_login_expiry_s
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView

_PERMISSION_TABLES = ("cluster", "users", "roles", "groups", "tenants", "api_keys", "provider_users", "login_providers")
"""The tables that define permissions. After a change to one of them, every object must be rechecked."""
_PAUSE_S = 0.5
_MAX_WAIT_S = 3600.0
"""Maximum sleep, because the wall clock may be changed relative to the event loop's clock."""
Key = tuple[DelegateKind, str]


class OwnerPermissionWatcher:
    """The alerting loop, which runs on every node but acts only on the leader.

    `proposer` must submit only to this node's own Raft log.
    """

    def __init__(self, fsm: StateMachine, proposer: Proposer, raft: RaftView, *, wall_s: Callable[[], float]) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._raft = raft
        self._wall_s = wall_s

    async def run(self) -> None:
        """Run until cancelled."""
        await run_while_leader(self._raft, lambda _term: self._watch_as_leader())

    async def _watch_as_leader(self) -> None:
        inputs: dict[str, Any] = {}
        lapse_s, stopped = -math.inf, set[Key]()
        while True:
            state = self._fsm.state
            if self._wall_s() >= lapse_s or any(
                getattr(state, name) is not inputs[name] for name in _PERMISSION_TABLES
            ):
                lapse_s = _find_next_credential_expiry_s(state, self._wall_s())
                keys: Iterable[Key] = ((each.kind, each.key) for each in list_delegates(state))
            else:
                rows = map(state.ownerships.get, state.ownerships.diff(inputs["ownerships"]))
                keys = stopped | {(row.kind, row.key) for row in rows if row is not None}
            stopped, is_settled = await self._sync_alerts(state, keys)
            # Keep only these tables, because the loop may sleep for long, and must not pin a large table in memory.
            inputs = {name: getattr(state, name) for name in (*_PERMISSION_TABLES, "ownerships")}
            # An edit may allow a stopped object to resume.
            inputs |= {table: getattr(state, table) for table in OWNED_TABLES.values() if stopped}
            del state, keys
            await trio.sleep(_PAUSE_S)
            wait_s = math.inf if lapse_s == math.inf else min(max(0.0, lapse_s - self._wall_s()), _MAX_WAIT_S)
            with trio.move_on_after(wait_s if is_settled else 0):
                await self._fsm.wait_for_change(**inputs)

    async def _sync_alerts(self, state: State, keys: Iterable[Key]) -> tuple[set[Key], bool]:
        """Sync the alerts with the stopped objects. Return those objects, and whether the alerts already matched.

        `keys` must include every object that may have stopped.
        """
        now_s, stopped, problems = self._wall_s(), set[Key](), {}
        for kind, key in keys:
            if (delegate := find_delegate(state, kind, key)) and (
                stop := explain_stopped_delegate(state, kind, key, now_s)
            ):
                severity = Severity.CRITICAL if kind in ("backup-schedule", "alert-receiver") else Severity.WARNING
                problems[AlertKind.OWNER_LOST, make_alert_subject(kind, key)] = ObservedProblem(
                    severity, delegate.resource, stop
                )
                stopped.add((kind, key))
            await trio.lowlevel.checkpoint()
        commands = list(reconcile_alerts(state, [AlertKind.OWNER_LOST], problems, now_s))
        for command in commands:
            await try_propose(self._proposer, command)
        return stopped, not commands


def _find_next_credential_expiry_s(state: State, now_s: float) -> float:
    """Return when the next API key expires, or the next login at a provider lapses; infinity for never."""
    ends = [key.expires_at_s for key in state.api_keys.values()]
    ends += [find_login_expiry_s(state, account) for account in state.provider_users.values()]
    return min((end_s for end_s in ends if end_s is not None and end_s > now_s), default=math.inf)
