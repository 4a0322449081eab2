"""Removes the containers that earlier nodes of this machine have left.

A machine whose data-dir was emptied joins as a new node. The containers of the earlier one still run, while the cluster
has started others in their place: a database would run twice.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable

import structlog
import trio

from consensus.model.node import NodeStatus
from consensus.replica.state_machine import StateMachine
from runtime import labels
from runtime.engine.base import Engine
from runtime.engine.errors import ContainerNotFound, EngineError
from runtime.supervision.problems import note_problem

log = structlog.get_logger()

RETRY_S = 10.0


class FormerNodes:
    """`caught_up` returns when the node's replica of the state is up to date."""

    def __init__(
        self,
        node_id: str,
        cluster_id: str,
        fsm: StateMachine,
        engine: Engine,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._node_id = node_id
        self._cluster_id = cluster_id
        self._fsm = fsm
        self._engine = engine
        self._caught_up = caught_up

    async def run(self) -> None:
        """Returns when nothing is left of other nodes. Those that are still members keep their containers."""
        await self._caught_up()
        while others := await self._containers():
            for node_id, engine_ids in others.items():
                if not self._is_member(node_id):
                    await self._remove(node_id, engine_ids)
            members = list(filter(self._is_member, others))
            while members and all(map(self._is_member, members)):
                await self._fsm.wait_for_change(nodes=self._fsm.state.nodes)

    def _is_member(self, node_id: str) -> bool:
        node = self._fsm.state.nodes.get(node_id)
        return node is not None and node.status is not NodeStatus.LEFT

    async def _containers(self) -> dict[str, list[str]]:
        """The ids of the cluster's containers here by node, without those of this node."""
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
                    others[node_id].append(container.engine_id)
            return others

    async def _remove(self, node_id: str, engine_ids: list[str]) -> None:
        log.warning("former_node_cleared", node=node_id, containers=len(engine_ids))
        for engine_id in engine_ids:
            try:
                await self._engine.remove(engine_id, force=True)
            except ContainerNotFound:
                continue
            except EngineError as error:
                log.warning("container_not_removed", container=engine_id, reason=str(error))
                note_problem("container_not_removed", str(error), subject=engine_id[:12], again_s=RETRY_S)
                await trio.sleep(RETRY_S)
