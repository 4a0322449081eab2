"""Reports this node's facts again when its engine was upgraded or answered late, or its upgrade is confirmed."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import structlog
import trio
from msgspec.structs import replace

from consensus.commands import ReportFacts
from consensus.model.node import ConditionKind, Node, NodeFacts
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.node import engine_memory
from runtime.engine.base import Engine, EngineInfo
from runtime.engine.errors import EngineError
from runtime.node.conditions import NodeConditions
from runtime.node.reporter import NodeReporter
from runtime.waiting import wait_first

log = structlog.get_logger()

_NO_MEMORY_LIMITS = "memory limits are not enforced, since the engine has no memory controller; see `hivemind doctor`"


class FactKeeper:
    """Reports changes of this node's facts to the cluster.

    Args:
        facts: those that the daemon started with.
        gather: makes the facts from the engine's info.
        conditions: say when the engine answers again, and get `no_memory_limits`.
    """

    def __init__(
        self,
        node_id: str,
        boot_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        engine: Engine,
        *,
        facts: NodeFacts,
        gather: Callable[[EngineInfo], NodeFacts],
        conditions: NodeConditions,
        data_dir: Path,
    ) -> None:
        self._engine = engine
        self._facts = facts
        self._gather = gather
        self._conditions = conditions
        self._data_dir = data_dir
        self._outdated = trio.Event()

        def due(node: Node) -> ReportFacts | None:
            return None if node.facts == self._facts else ReportFacts(node_id, boot_id=boot_id, facts=self._facts)

        self._reporter = NodeReporter(node_id, boot_id, fsm, proposer, due=due, changed=self._refresh_when_outdated)

    async def run(self) -> None:
        """Until cancelled."""
        await self._refresh()
        await self._reporter.run()

    def refresh_soon(self) -> None:
        """Gather the facts again, and report them if they have changed."""
        self._outdated.set()

    async def _refresh_when_outdated(self) -> None:
        await wait_first(self._engine_returned, self._outdated.wait)
        self._outdated = trio.Event()
        await self._refresh()

    async def _engine_returned(self) -> None:
        away = False
        while not away or self._conditions.has(ConditionKind.ENGINE_UNAVAILABLE):
            away = away or self._conditions.has(ConditionKind.ENGINE_UNAVAILABLE)
            await self._conditions.changed()

    async def _refresh(self) -> None:
        try:
            info = await self._engine.info()
        except EngineError as error:
            log.info("engine_not_asked", reason=str(error))
            return
        if info.limits_memory:
            self._conditions.clear(ConditionKind.NO_MEMORY_LIMITS)
        else:
            self._conditions.set(ConditionKind.NO_MEMORY_LIMITS, _NO_MEMORY_LIMITS)
        facts = self._gather(info)
        if facts == self._facts:
            return
        self._facts = facts
        memory = await trio.to_thread.run_sync(engine_memory.load, self._data_dir)
        if memory is not None:
            await trio.to_thread.run_sync(engine_memory.save, self._data_dir, replace(memory, facts=facts))
