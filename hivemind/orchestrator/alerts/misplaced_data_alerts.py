"""Raises an alert when a database writes its data outside its volumes, where a replacement would lose it.

While the alert is active, the cluster does not replace the database's container (see
`consensus.queries.volumes.data_holds`).
"""

import math
from collections.abc import Callable
from typing import Any

import structlog
import trio

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.log.feature_levels import DATA_HOLDS
from consensus.model.alert import Severity
from consensus.model.app_spec import AppSpec
from consensus.model.misplaced_data_directory import find_misplaced_directory, has_secret_in_data_directory
from consensus.model.mounts import DataMount
from consensus.model.secret import SecretUnavailable
from consensus.model.side_container import SideContainer
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from consensus.queries.volumes.data_holds import KIND, describe_data_rescue_steps, list_tasks_with_secret_in_data_path
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.persistent_map import EMPTY, Map
from consensus.store.state import State
from hivemind.orchestrator.leader_only import run_while_leader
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
        await self._watch_while_below_feature_level(below_level=DATA_HOLDS)
        await run_while_leader(self._raft, lambda _term: self._watch_while_below_feature_level())

    async def _watch_while_below_feature_level(self, *, below_level: float = math.inf) -> None:
        seen: Map[str, Any] = EMPTY
        suspects: set[str] = set()
        while (state := self._fsm.state).feature_level < below_level:
            changed = (key for key in state.apps.diff(seen) if key in state.apps)
            suspects.update(key for key in changed if has_secret_in_data_directory(state.apps[key].spec))
            suspects.update(alert.resource.removeprefix("app/") for alert in state.list_alerts(KIND))
            commands = [command for key in sorted(suspects) for command in self._plan_app_alert(state, key)]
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

    def _plan_app_alert(self, state: State, key: str) -> list[RaiseAlert | ResolveAlert]:
        """Return the commands that update an app's alert. The alert is left alone if the app cannot be checked."""
        with catch_and_report(f"app {key}"):
            try:
                return list(
                    reconcile_alert(state, KIND, key, self._find_data_outside_volumes(state, key), self._wall_s())
                )
            except SecretUnavailable as error:
                # For example, this node has not received the new key of a rotation yet.
                log.info("data_directory_not_checked", app=key, reason=str(error))
        return []

    def _find_data_outside_volumes(self, state: State, key: str) -> ObservedProblem | None:
        def read(mount: DataMount) -> bytes:
            return self._open_secret(state, mount.name, mount.used_version or state.secrets[mount.name].version)

        for task in list_tasks_with_secret_in_data_path(state, key):
            spec = state.resolve_task_spec(task)
            containers: dict[str, AppSpec | SideContainer] = {"": spec, **{side.name: side for side in spec.sidecars}}
            for name, container in containers.items():
                if (found := find_misplaced_directory(container, read)) is not None:
                    return ObservedProblem(
                        Severity.CRITICAL, f"app/{key}", describe_data_rescue_steps(state, key, name, found)
                    )
        return None
