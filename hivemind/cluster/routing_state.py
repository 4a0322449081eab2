"""The view of the cluster state that this node routes traffic by: the Raft state plus local observations.

A node that starts containers while there is no leader cannot report them. The Raft state then still has those
containers' old addresses, which other containers may now use. It also shows the containers of powered-off machines as
running. This view corrects both errors. Once the node has found a leader, the view differs from the Raft state only for
the nodes tracked by `silent_nodes` and `lost_machine_probe`.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Set
from contextlib import contextmanager

import trio
from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import TaskReport
from consensus.log.entry import CommandId
from consensus.model.app_spec import Port
from consensus.model.node import NodeStatus
from consensus.model.task import Health, Task
from consensus.replica.state_machine import StateMachine, WrittenRows
from consensus.store.state import State
from hivemind.cluster.silent_nodes import SilentNodes

POLL_S = 0.25


def apply_local_observations(state: State, node_id: str, reports: Mapping[str, TaskReport], heard: Set[str]) -> State:
    """Return `state` with the task `reports` of node `node_id` applied.

    `heard` is the set of nodes that are considered alive. Replicas on nodes outside `heard` are taken out of traffic if
    replicas on nodes in `heard` serve all of their ports. Otherwise they keep receiving traffic, because containers
    outlive their daemon.
    """
    draft = Draft(state, index=0, time_s=0.0, command_id=CommandId("observed", 1))
    for task_id, report in reports.items():
        task = state.tasks.get(task_id)
        if task is not None and task.node_id == node_id and report.status.follows(task.status):
            draft.put_task(replace(task, status=report.status, containers=report.containers))
    for app in {task.app for node in state.nodes if node not in heard for task in state.list_node_tasks(node)}:
        tasks = list(draft.state.list_app_tasks(app))
        covered = {each for task in tasks if task.node_id in heard for each in _list_served_ports(draft.state, task)}
        for task in tasks if covered else ():
            is_unheard = task.node_id not in heard and task.status.ip_address is not None
            if is_unheard and covered.issuperset(_list_served_ports(draft.state, task)):
                draft.put_task(replace(task, status=replace(task.status, health=Health.UNREADY)))
    return draft.state


def _list_served_ports(state: State, task: Task) -> Iterator[tuple[str, Port | None]]:
    """Yield each service and port for which a replica takes traffic. None stands for the service's name.

    The replicas of one app can differ, because revisions have their own ports, and services their own health checks.
    """
    if (app := state.apps.get(task.app)) is not None:
        for service in app.service_names:
            if state.takes_traffic(task, service):
                ports = app.list_service_ports(service, state.specs[task.app, task.revision])
                yield from ((service, port) for port in (None, *ports))


def keep_lost_nodes_routable(state: State, serving: Set[str]) -> State:
    """Return `state` with the lost nodes in `serving` marked as restarting, so that their replicas get traffic."""
    draft = Draft(state, index=0, time_s=0.0, command_id=CommandId("observed", 1))
    for node_id in serving:
        draft.put_node(replace(state.nodes[node_id], status=NodeStatus.RESTARTING))
    return draft.state


class RoutingStateView(StateMachine):
    """A view of the state machine `replica`, corrected by local observations, for components that route traffic.

    It applies no log entries itself. Its watch also advances when the observations change, so the watch's index may be
    higher than the log's.

    Args:
        unreported: returns the reports about this node's tasks that the cluster has not accepted yet, by task id.
        heard: returns the ids of the nodes that gossip considers alive.
        silent: the nodes whose replicas get no traffic, once this node has found its first leader.
        find_serving: returns the lost nodes whose replicas may still be serving. Those replicas get traffic only if
            their app has no other serving replica.
        caught_up: waits until `replica` has caught up with the leader.
        alone_after_s: how long after startup a node without a leader begins to start containers.
    """

    def __init__(
        self,
        replica: StateMachine,
        node_id: str,
        *,
        unreported: Callable[[], Mapping[str, TaskReport]],
        heard: Callable[[], Set[str]],
        silent: SilentNodes,
        find_serving: Callable[[State], frozenset[str]] = lambda _: frozenset(),
        caught_up: Callable[[], Awaitable[None]],
        alone_after_s: float,
    ) -> None:
        super().__init__()
        self._replica = replica
        self._node_id = node_id
        self._unreported = unreported
        self._heard = heard
        self._silent = silent
        self._find_serving = find_serving
        self._doubts = trio.Event()
        """Set when this view stops following the Raft state directly, because a node is lost or silent."""
        self._has_started = False
        self._caught_up = caught_up
        self._alone_after_s = alone_after_s
        self._is_observing = False
        self._corrections = 0
        replica.add_app_change_listener(self._on_apps_changed)
        replica.add_write_listener(self._on_rows_written)
        # Repeated commands write nothing, but have an index that someone may wait for.
        replica.add_outcome_listener(lambda *_: self._copy_raft_state())
        self._copy_raft_state()

    def _matches_raft_state(self) -> bool:
        """Return whether this view is currently an unmodified copy of the Raft state.

        It returns False as soon as a node is lost, because that node's replicas would otherwise briefly get no traffic.
        """
        if self._has_started and not self._is_observing and self._find_serving(self._replica.state):
            self._is_observing = True
            self._doubts.set()
        return not self._is_observing

    def _copy_raft_state(self) -> None:
        if self._matches_raft_state():
            self.state, self.index = self._replica.state, self._replica.index
            self.watch.advance(self.index + self._corrections)

    def _on_apps_changed(self, apps: Set[str]) -> None:
        if self._matches_raft_state():
            self._copy_raft_state()
            self._notify_apps_changed(apps)

    def _on_rows_written(self, rows: WrittenRows | None) -> None:
        if self._matches_raft_state():
            self._copy_raft_state()
            self._notify_write_listeners(rows)

    async def run(self) -> None:
        """Run until cancelled."""
        await self._handle_leaderless_start()
        self._has_started = True
        try:
            while True:
                await self._wait_for_suspect_nodes()
                with self._use_local_observations():
                    await self._route_around_suspect_nodes()
        finally:
            self._has_started = self._is_observing = False

    async def _wait_for_suspect_nodes(self) -> None:
        self._doubts = trio.Event()
        if self._matches_raft_state():
            async with trio.open_nursery() as nursery:

                async def wait_for_silence() -> None:
                    await self._silent.wait_for_silent_node()
                    self._doubts.set()

                nursery.start_soon(wait_for_silence)
                await self._doubts.wait()
                nursery.cancel_scope.cancel()

    async def _handle_leaderless_start(self) -> None:
        """If no leader appears within `alone_after_s`, apply local observations until a leader accepts the reports."""
        with trio.move_on_after(self._alone_after_s):
            await self._caught_up()
            return
        has_leader = trio.Event()

        async def wait_for_leader() -> None:
            await self._caught_up()
            has_leader.set()

        with self._use_local_observations():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(wait_for_leader)
                await self._publish_observations_until_leader(has_leader)

    @contextmanager
    def _use_local_observations(self) -> Iterator[None]:
        self._is_observing = True
        try:
            yield
        finally:
            self._is_observing = False
            self._replace_state_and_notify(self._replica.state)

    async def _publish_observations_until_leader(self, has_leader: trio.Event) -> None:
        seen = None
        while (reports := dict(self._unreported())) or not has_leader.is_set():
            state = self._replica.state
            # A leader decides which nodes are lost.
            heard = {self._node_id, *(state.nodes if has_leader.is_set() else self._heard())}
            if (now := (self._replica.index, reports, heard)) != seen:
                seen = now
                self._replace_state_and_notify(apply_local_observations(state, self._node_id, reports, heard))
            await trio.sleep(POLL_S)

    async def _route_around_suspect_nodes(self) -> None:
        seen = None
        while True:
            state = self._replica.state
            silent, serving = self._silent.find_silent_node_ids(), self._find_serving(state)
            if not (silent or serving):
                return
            # Without a quorum, only these reports show that a replica here cannot stand in for a silent one.
            reports = dict(self._unreported()) if silent else {}
            if (now := (self._replica.index, silent, serving, reports)) != seen:
                # A stopping daemon has left gossip, but its packet rules must keep its own replicas.
                seen, heard = now, set(state.nodes) - (silent - {self._node_id}) - serving
                self._replace_state_and_notify(
                    apply_local_observations(keep_lost_nodes_routable(state, serving), self._node_id, reports, heard)
                )
            await trio.sleep(POLL_S)

    def _replace_state_and_notify(self, state: State) -> None:
        """Replace the state, and notify the listeners that anything may have changed."""
        apps = self.state.task_owners | state.task_owners
        self.state, self.index = state, self._replica.index
        self._corrections += 1
        self._notify_apps_changed(apps)
        self._notify_write_listeners(None)
        self.watch.advance(self.index + self._corrections)
