"""Keeps this node's facts (engine, capacity and addresses) up to date in the cluster state.

They are reported again when the container engine comes back, the machine is resized, or an upgrade is confirmed.
"""

import math
from collections.abc import Callable
from pathlib import Path

import psutil
import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.commands import ReportFacts
from consensus.log.feature_levels import SOURCE_HOMES
from consensus.model.node import ConditionKind, Node, NodeFacts
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.node.host import stored_engine
from runtime.engine.base import Engine, EngineInfo
from runtime.engine.emulation import emulated_architectures
from runtime.engine.errors import EngineError
from runtime.node.conditions import NodeConditions
from runtime.node.node_record_reporter import NodeRecordReporter
from runtime.waiting import wait_first

log = structlog.get_logger()

POLL_S = 30.0
_SIZE_TOLERANCE = 0.05
"""Smaller changes are not reported, because ZFS and memory balloons change the totals constantly."""
_NO_MEMORY_LIMITS = "memory limits are not enforced, since the engine has no memory controller; see `hivemind doctor`"


class _MachineResources(Struct, frozen=True):
    """The facts that can change on a running machine. Reading them is much cheaper than asking the engine."""

    cpu_cores: int | None
    emulates: list[str]
    memory_bytes: int
    disk_bytes: int

    def differs_from(self, other: _MachineResources) -> bool:
        return not (
            (self.cpu_cores, self.emulates) == (other.cpu_cores, other.emulates)
            and math.isclose(self.memory_bytes, other.memory_bytes, rel_tol=_SIZE_TOLERANCE)
            and math.isclose(self.disk_bytes, other.disk_bytes, rel_tol=_SIZE_TOLERANCE)
        )


def _read_machine_resources(data_dir: Path) -> _MachineResources:
    memory, disk = psutil.virtual_memory(), psutil.disk_usage(str(data_dir))
    return _MachineResources(psutil.cpu_count(), emulated_architectures(), memory.total, disk.total)


class FactsReporter:
    """Reports changes in this node's facts to the cluster.

    Args:
        facts: the facts at daemon startup.
        gather: computes the facts from the engine's info.
        conditions: the node's conditions. They show when the engine is reachable again, and this class sets
            `no_memory_limits` in them.
        machine: see `Node.machine`.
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
        machine: str = "",
    ) -> None:
        self._fsm = fsm
        self._level = 0
        """The cluster's feature level when the facts were last compared with the record."""
        self._engine = engine
        self._facts = facts
        self._gather = gather
        self._conditions = conditions
        self._data_dir = data_dir
        self._outdated = trio.Event()
        self._machine = _read_machine_resources(data_dir)
        """The machine's resources at the time the facts were last gathered."""

        def due(node: Node) -> ReportFacts | None:
            self._level = fsm.state.feature_level
            known = machine if self._level >= SOURCE_HOMES else ""
            if (node.facts, node.machine) == (self._facts, known):
                return None
            return ReportFacts(node_id, boot_id=boot_id, facts=self._facts, machine=known)

        self._reporter = NodeRecordReporter(
            node_id, boot_id, fsm, proposer, due=due, changed=self._refresh_when_outdated
        )

    async def run(self) -> None:
        """Gather the facts and report every change, until cancelled."""
        await self._gather_and_report_facts()
        await self._reporter.run()

    def refresh_soon(self) -> None:
        """Gather the facts again, and report them if they have changed."""
        self._outdated.set()

    async def _refresh_when_outdated(self) -> None:
        waits = (self._wait_for_engine_recovery, self._wait_for_machine_change, self._wait_for_new_level)
        await wait_first(*waits, self._outdated.wait)
        self._outdated = trio.Event()
        await self._gather_and_report_facts()

    async def _wait_for_new_level(self) -> None:
        if self._level >= SOURCE_HOMES:
            await trio.sleep_forever()
        await self._fsm.watch.wait_until(lambda: self._fsm.state.feature_level != self._level)

    async def _wait_for_machine_change(self) -> None:
        while True:
            await trio.sleep(POLL_S)
            if _read_machine_resources(self._data_dir).differs_from(self._machine):
                return

    async def _wait_for_engine_recovery(self) -> None:
        away = False
        while not away or self._conditions.has(ConditionKind.ENGINE_UNAVAILABLE):
            away = away or self._conditions.has(ConditionKind.ENGINE_UNAVAILABLE)
            await self._conditions.wait_for_change()

    async def _gather_and_report_facts(self) -> None:
        try:
            info = await self._engine.info()
        except EngineError as error:
            log.info("engine_not_asked", reason=str(error))
            return
        if info.limits_memory:
            self._conditions.clear(ConditionKind.NO_MEMORY_LIMITS)
        else:
            self._conditions.set(ConditionKind.NO_MEMORY_LIMITS, _NO_MEMORY_LIMITS)
        self._machine, facts = _read_machine_resources(self._data_dir), self._gather(info)
        if facts == self._facts:
            return
        self._facts = facts
        memory = await trio.to_thread.run_sync(stored_engine.load, self._data_dir)
        if memory is not None:
            await trio.to_thread.run_sync(stored_engine.save, self._data_dir, replace(memory, facts=facts))
