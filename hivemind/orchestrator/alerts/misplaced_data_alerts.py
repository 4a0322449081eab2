"""Raises an alert when a database writes its data outside its volumes, where a replacement would lose it.

While the alert is active, the cluster does not replace the database's container (see
`consensus.queries.volumes.data_holds`).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import structlog
import trio

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.log.features import DATA_HOLDS
from consensus.model.alert import Severity
from consensus.model.app_spec import AppSpec
from consensus.model.misplaced_data import find_misplaced_directory, has_secret_in_data_directory
from consensus.model.mounts import DataMount
from consensus.model.secret import SecretUnavailable
from consensus.model.side_container import SideContainer
from consensus.queries.alerts import Problem, reconcile_alert
from consensus.queries.apps.unresolved_references import OpenSecret
from consensus.queries.volumes.data_holds import KIND, advise_rescue, list_endangered_tasks
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.persistent_map import EMPTY, Map
from consensus.store.state import State
from hivemind.orchestrator.leading import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from runtime.supervision.error_boundary import catch_and_report

log = structlog.get_logger()

_PAUSE_S = 1.0


class MisplacedDataWatcher:
    """The loop that checks databases' data directories, normally only on the leader.

    During an upgrade it runs on every upgraded node, because the leader is upgraded last.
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
        await self._watch(below_level=DATA_HOLDS)
        await run_while_leader(self._raft, lambda _term: self._watch())

    async def _watch(self, *, below_level: float = math.inf) -> None:
        seen: Map[str, Any] = EMPTY
        suspects: set[str] = set()
        while (state := self._fsm.state).feature_level < below_level:
            changed = (key for key in state.apps.diff(seen) if key in state.apps)
            suspects.update(key for key in changed if has_secret_in_data_directory(state.apps[key].spec))
            suspects.update(alert.resource.removeprefix("app/") for alert in state.list_alerts(KIND))
            commands = [command for key in sorted(suspects) for command in self._plan(state, key)]
            suspects = {
                key for key in suspects if key in state.apps and has_secret_in_data_directory(state.apps[key].spec)
            }
            seen, cluster = state.apps, state.cluster
            del state
            for command in commands:
                await try_propose(self._proposer, command)
            await trio.sleep(_PAUSE_S)
            if not (suspects or commands):
                await self._fsm.wait_for_change(apps=seen, cluster=cluster)

    def _plan(self, state: State, key: str) -> list[RaiseAlert | ResolveAlert]:
        """Return the commands that update an app's alert. The alert is left alone if the app cannot be checked."""
        with catch_and_report(f"app {key}"):
            try:
                return list(reconcile_alert(state, KIND, key, self._find_misplaced_data(state, key), self._wall_s()))
            except SecretUnavailable as error:
                # For example, this node has not received the new key of a rotation yet.
                log.info("data_directory_not_checked", app=key, reason=str(error))
        return []

    def _find_misplaced_data(self, state: State, key: str) -> Problem | None:
        def read(mount: DataMount) -> bytes:
            return self._open_secret(state, mount.name, mount.used_version or state.secrets[mount.name].version)

        for task in list_endangered_tasks(state, key):
            spec = state.resolve_spec(task)
            containers: dict[str, AppSpec | SideContainer] = {"": spec, **{side.name: side for side in spec.sidecars}}
            for name, container in containers.items():
                if (found := find_misplaced_directory(container, read)) is not None:
                    return Problem(Severity.CRITICAL, f"app/{key}", advise_rescue(state, key, name, found))
        return None
