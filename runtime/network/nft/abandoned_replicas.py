"""Keep the firewall rules of replicas that the cluster has deleted but that still run on this node.

This happens when the cluster gives up on a node whose daemon hung or was down. The reverse proxy may still send
requests to such a replica when the nftables rules are recomputed. If its rules were removed at once, the replica would
lose access to its networks, and thus to its database, while it still gets requests.
"""

from collections.abc import Mapping, Set

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import TaskReport
from consensus.log.entry import CommandId
from consensus.model.app_spec import AppSpec
from consensus.model.task import DesiredState, Task, TaskState
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State


class AbandonedReplicas:
    """Tracks this node's running replicas that have vanished from the cluster state.

    It subscribes to the state when constructed, so it also sees the changes that a starting daemon catches up on.
    """

    def __init__(self, fsm: StateMachine, node_id: str) -> None:
        self._fsm = fsm
        self._node_id = node_id
        self._tasks, self._specs = fsm.state.tasks, fsm.state.specs
        self._own = fsm.state.task_ids_by_node.get(node_id)
        self._kept: dict[str, tuple[Task, AppSpec]] = {}
        self._new: list[Task] = []
        fsm.add_app_change_listener(self._on_state_change)

    @property
    def apps(self) -> set[str]:
        return {task.app for task, _ in self._kept.values()}

    def take_newly_abandoned(self) -> list[Task]:
        """Return the replicas that were abandoned since the last call. The caller must `stop_tracking_replica` each."""
        new, self._new = self._new, []
        return new

    def stop_tracking_replica(self, task_id: str) -> None:
        self._kept.pop(task_id, None)

    def add_to_state(self, state: State, unreported: Mapping[str, TaskReport]) -> State:
        """Return `state` with the abandoned replicas added back as members of their networks.

        They are not added as service endpoints.
        """
        if not self._kept:
            return state
        # A container that has inherited the address must not inherit the networks.
        replicas: list[Task | TaskReport] = [*state.list_node_tasks(self._node_id), *unreported.values()]
        used = {status.ip_address for each in replicas for status in (each.status, *each.containers.values())}
        draft = Draft(state, index=0, time_s=0.0, command_id=CommandId("observed", 1))
        for task, spec in self._kept.values():
            if task.id not in state.tasks and task.addresses[0] not in used:
                status = replace(task.status, state=TaskState.STOPPING)
                draft.replace_stored_spec(task.revision, spec)
                draft.put_task(replace(task, desired_state=DesiredState.REMOVED, status=status, serving_since_s=None))
        return draft.state

    def _on_state_change(self, _: Set[str]) -> None:
        state = self._fsm.state
        own, node = state.task_ids_by_node.get(self._node_id), state.nodes.get(self._node_id)
        if self._own and own is not self._own and node is not None and node.filters_packets:
            for task_id in self._own if own is None else own.diff(self._own):
                task = None if task_id in state.tasks else self._tasks.get(task_id)
                if task is not None and task.status.state is TaskState.RUNNING and not task.run:
                    spec = self._specs[task.app, task.revision]
                    self._kept[task_id] = task, spec
                    self._new.append(task)
        self._tasks, self._specs, self._own = state.tasks, state.specs, own
