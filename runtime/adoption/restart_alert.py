"""Raises an alert if a compose project that a stack has taken over is started again.

The project's containers are never stopped automatically.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence

import structlog
import trio

from consensus import clock
from consensus.log.feature_levels import ALERT_KINDS_SINCE
from consensus.model.alert import AlertKind, Severity
from consensus.model.compose_adoption import AdoptedProject
from consensus.model.mounts import BindMount
from consensus.model.namespace import strip_namespace
from consensus.model.volume import COMPOSE_NAME_LABEL
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.queries.backups.host_path_backups import map_host_paths_to_nodes
from consensus.queries.volumes.adoptions import map_adopted_projects
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from consensus.store.tables import list_keys
from runtime.adoption.inventory import ProjectContainer, list_project_containers, paths_overlap, resolve_mount_sources
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError

log = structlog.get_logger()

CHECK_INTERVAL_S = 10.0
_KIND = AlertKind.PROJECT_RETURNED
_TIME_ZONE = ("/etc/localtime", "/etc/timezone")
"""These files are often mounted without `:ro`, but are never written."""


def list_data_shared_with_stack(
    state: State, stack: str, containers: Sequence[ProjectContainer], places: Mapping[str, str] = {}
) -> list[str]:
    """Return the stack's host paths and non-local volumes that the containers write to.

    `places` maps paths to their real locations, as in `ProjectSurvey`.
    """
    written = {mount.source for each in containers for mount in each.mounts if not mount.read_only}
    paths = (
        it
        for it in map_host_paths_to_nodes(state, stack)
        if BindMount(host_path=it, mount_path="/").may_hold_corruptible_data
    )
    shared = {
        path
        for path in paths
        if path not in _TIME_ZONE and any(paths_overlap(places.get(path, path), places.get(it, it)) for it in written)
    }
    for volume in (state.volumes[key] for key in list_keys(state, "volumes", stack)):
        name = volume.labels.get(COMPOSE_NAME_LABEL, strip_namespace(volume.name))
        if (volume.is_remote or volume.type == "hostpath") and name in written:
            shared.add(volume.path or name)
    return sorted(shared)


def advise_removing_project_containers(
    stack: str, containers: Sequence[ProjectContainer], shared: Sequence[str]
) -> str:
    """Explain whether a project shares data with its stack, and how to remove its running containers safely.

    The commands name individual containers, because `docker compose down` can also remove the containers of another
    project with the same name.
    """
    names = " ".join(each.name for each in containers)
    prevent = "disable the systemd unit, cron job or script that runs `docker compose up`"
    if shared:
        return (
            f"It shares data with the stack: both use {', '.join(shared)}, and two writers can corrupt a database."
            " First dump or export the data through the stack's running service, before you stop either. Then run"
            f" `docker rm --force {names}`; a clean shutdown with `docker compose down` would overwrite newer data."
            f" Restart the stack, check its data, restore the dump if anything is missing, and {prevent}"
        )
    return (
        "It shares no data with the stack, so the stack lacks whatever is written to the project. Run"
        f" `docker stop {names}` and `docker rm {names}`, which keep its volumes and folders, and {prevent}. If"
        f" the project has the current data, as when it holds the site's port, run `hivemind stack rm {stack}` and"
        " `hivemind stack deploy --adopt` instead"
    )


class ProjectRestartWatch:
    """Polls the projects that were adopted on this node, and raises or resolves their alerts.

    `caught_up` returns once the local state has caught up with the leader.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        engine: Engine,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._engine = engine
        self._caught_up = caught_up

    async def run(self) -> None:
        await self._caught_up()
        while True:
            await trio.sleep(CHECK_INTERVAL_S)
            if self._fsm.state.feature_level >= ALERT_KINDS_SINCE[_KIND]:
                await self._reconcile_alerts()

    async def _reconcile_alerts(self) -> None:
        state = self._fsm.state
        adopted = map_adopted_projects(state)
        # Any node may resolve the alert of a stack that no longer exists or whose node is gone.
        problems: dict[str, ObservedProblem | None] = {
            alert.subject: None for alert in state.list_alerts(_KIND) if alert.subject not in adopted
        }
        for stack, project in adopted.items():
            if project.node_id == self._node_id:
                try:
                    problems[stack] = await self._detect_restarted_project(stack, project)
                except EngineError as error:
                    log.debug("project_not_listed", stack=stack, reason=str(error))
        del state
        for stack, problem in problems.items():
            await try_propose_all(
                self._proposer, list(reconcile_alert(self._fsm.state, _KIND, stack, problem, clock.now_s()))
            )

    async def _detect_restarted_project(self, stack: str, project: AdoptedProject) -> ObservedProblem | None:
        found = await list_project_containers(self._engine, project.name)
        if not (running := [each for each in found if each.is_running and each.directory not in project.namesakes]):
            return None
        places = await resolve_mount_sources(self._engine, running, map_host_paths_to_nodes(self._fsm.state, stack))
        shared = list_data_shared_with_stack(self._fsm.state, stack, running, places)
        message = (
            f"compose project {project.name} runs again on node {self._node_id}, although stack {stack} has replaced"
            f" it. {advise_removing_project_containers(stack, running, shared)}"
        )
        return ObservedProblem(Severity.CRITICAL, f"node/{self._node_id}", message)
