"""Node conditions: current problems such as a full disk, which are reported to the cluster when they change."""

import math
from collections.abc import Mapping

import structlog
import trio
from msgspec.structs import replace

from consensus.commands import ReportConditions
from consensus.log.feature_levels import FINDINGS, LEVEL, VALUES_SINCE
from consensus.model.node import ConditionKind, Node, NodeCondition
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.node.node_record_reporter import NodeRecordReporter

log = structlog.get_logger()

_LEVEL_CHECK_S = 10.0


class NodeConditions:
    """The node's conditions, at most one of each kind. `set` and `clear` never block."""

    def __init__(self) -> None:
        self._conditions: dict[ConditionKind, NodeCondition] = {}
        self._changed = trio.Event()

    def set(self, kind: ConditionKind, message: str, *, domains: Mapping[str, str] = {}) -> None:
        """Set a condition. The arguments are the fields of `NodeCondition`."""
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

    async def wait_for_change(self) -> None:
        """Wait for the next change."""
        await self._changed.wait()

    async def wait_until_set(self, kind: ConditionKind) -> None:
        """Wait until the condition is set."""
        while not self.has(kind):
            await self.wait_for_change()

    def all(self) -> tuple[NodeCondition, ...]:
        """Return all conditions in `ConditionKind` order. They have no timestamps, because the cluster adds those."""
        return tuple(self._conditions[kind] for kind in ConditionKind if kind in self._conditions)


def make_condition_reporter(
    node_id: str, boot_id: str, fsm: StateMachine, proposer: Proposer, conditions: NodeConditions
) -> NodeRecordReporter:
    """Build the reporter that sends changes of `conditions` to the cluster."""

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
        # Poll while the feature level can still rise, because a higher level may allow a condition to be reported.
        with trio.move_on_after(_LEVEL_CHECK_S if fsm.state.feature_level < LEVEL else math.inf):
            await conditions.wait_for_change()

    return NodeRecordReporter(node_id, boot_id, fsm, proposer, due=due, changed=changed)
