"""Removes containers that earlier nodes on this machine have left behind.

A machine whose data directory was emptied joins as a new node. The old node's containers keep running although the
cluster has replaced them, so a database, for example, would run twice.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable

import structlog
import trio

from consensus.model.node import NodeStatus
from consensus.replica.state_machine import StateMachine
from runtime import labels
from runtime.engine.base import ContainerState, Engine
from runtime.engine.errors import ContainerNotFound, EngineError
from runtime.supervision.problems import record_problem

log = structlog.get_logger()

RETRY_S = 10.0


class FormerNodeCleaner:
    """Removes this machine's containers that belong to nodes that have left the cluster.

    `caught_up` waits until the local state is up to date. `save_files` is called before each removal, and raises
    EngineError if the container must stay.
    """

    def __init__(
        self,
        node_id: str,
        cluster_id: str,
        fsm: StateMachine,
        engine: Engine,
        caught_up: Callable[[], Awaitable[None]],
        save_files: Callable[[ContainerState], Awaitable[None]],
    ) -> None:
        self._node_id = node_id
        self._cluster_id = cluster_id
        self._fsm = fsm
        self._engine = engine
        self._caught_up = caught_up
        self._save_files = save_files

    async def run(self) -> None:
        """Run until no containers of other nodes remain. A node keeps its containers while it is still a member."""
        await self._caught_up()
        while others := await self._list_foreign_containers():
            for node_id, containers in others.items():
                if not self._is_member(node_id):
                    await self._remove(node_id, containers)
            members = list(filter(self._is_member, others))
            while members and all(map(self._is_member, members)):
                await self._fsm.wait_for_change(nodes=self._fsm.state.nodes)

    def _is_member(self, node_id: str) -> bool:
        node = self._fsm.state.nodes.get(node_id)
        return node is not None and node.status is not NodeStatus.LEFT

    async def _list_foreign_containers(self) -> dict[str, list[ContainerState]]:
        """Return the cluster's containers on this machine that belong to other nodes, by node id."""
        while True:
            try:
                found = await self._engine.list({labels.CLUSTER: self._cluster_id})
            except EngineError:
                await trio.sleep(RETRY_S)
                continue
            others = defaultdict(list)
            for container in found:
                node_id = container.labels.get(labels.NODE, self._node_id)
                if node_id != self._node_id:
                    others[node_id].append(container)
            return others

    async def _remove(self, node_id: str, containers: list[ContainerState]) -> None:
        log.warning("former_node_cleared", node=node_id, containers=len(containers))
        for container in containers:
            engine_id = container.engine_id
            try:
                await self._save_files(container)
                await self._engine.remove(engine_id, force=True)
            except ContainerNotFound:
                continue
            except EngineError as error:
                log.warning("container_not_removed", container=engine_id, reason=str(error))
                record_problem("container_not_removed", str(error), subject=engine_id[:12], again_s=RETRY_S)
                await trio.sleep(RETRY_S)
