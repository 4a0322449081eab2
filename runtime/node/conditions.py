"""The node's current problems, which are reported to the cluster when they change."""

from __future__ import annotations

import math
from collections.abc import Mapping

import structlog
import trio
from msgspec.structs import replace

from consensus.commands import ReportConditions
from consensus.log.features import FINDINGS, LEVEL, VALUES_SINCE
from consensus.model.node import ConditionKind, Node, NodeCondition
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.node.reporter import NodeReporter

log = structlog.get_logger()

_LEVEL_CHECK_S = 10.0


class NodeConditions:
    """The node's conditions, at most one of each kind. `set` and `clear` never block."""

    def __init__(self) -> None:
        self._conditions: dict[ConditionKind, NodeCondition] = {}
        self._changed = trio.Event()

    def set(self, kind: ConditionKind, message: str, *, domains: Mapping[str, str] = {}) -> None:
        """Note that the condition holds. The arguments are the fields of `NodeCondition`."""
        condition = NodeCondition(kind=kind, message=message, domains=dict(domains))
        if self._conditions.get(kind) != condition:
            if kind not in self._conditions:
                log.warning("node_condition", condition=kind.value, reason=message)
            self._conditions[kind] = condition
            self._wake()

    def clear(self, kind: ConditionKind) -> None:
        if self._conditions.pop(kind, None) is not None:
            log.info("node_condition_over", condition=kind.value)
            self._wake()

    def has(self, kind: ConditionKind) -> bool:
        return kind in self._conditions

    def _wake(self) -> None:
        changed, self._changed = self._changed, trio.Event()
        changed.set()

    async def changed(self) -> None:
        """Return at the next change."""
        await self._changed.wait()

    async def until(self, kind: ConditionKind) -> None:
        """Return once the condition holds."""
        while not self.has(kind):
            await self.changed()

    def all(self) -> tuple[NodeCondition, ...]:
        """All conditions, in the order of `ConditionKind`. They have no times: the cluster sets those."""
        return tuple(self._conditions[kind] for kind in ConditionKind if kind in self._conditions)


def condition_reporter(
    node_id: str, boot_id: str, fsm: StateMachine, proposer: Proposer, conditions: NodeConditions
) -> NodeReporter:
    """Reports changes of `conditions` to the cluster."""

    def due(node: Node) -> ReportConditions | None:
        # A report with a kind that some nodes do not know yet would be refused as a whole.
        levels, level = VALUES_SINCE[NodeCondition, "kind"], max(3, fsm.state.feature_level)
        current = tuple(each for each in conditions.all() if levels.get(each.kind, 1) <= level)
        if level < FINDINGS:
            current = tuple(replace(each, domains={}) for each in current)
        reported = tuple(
            replace(each, since_s=0.0) for each in node.conditions if each.kind is not ConditionKind.UNREACHABLE
        )
        return None if current == reported else ReportConditions(node_id, boot_id=boot_id, conditions=current)

    async def changed() -> None:
        # A higher feature level is a change, too, if a condition waits for it.
        with trio.move_on_after(_LEVEL_CHECK_S if fsm.state.feature_level < LEVEL else math.inf):
            await conditions.changed()

    return NodeReporter(node_id, boot_id, fsm, proposer, due=due, changed=changed)
