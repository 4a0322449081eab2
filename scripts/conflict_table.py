"""Writes the table of conflicts (`consensus.queries.operations.operation_conflicts.RULES`) into the manual."""

import re
from collections.abc import Collection
from pathlib import Path

from consensus.model.operation import OperationStage, OperationStep
from consensus.queries.operations.operation_conflicts import RULES

PAGE = Path(__file__).parents[1] / "hivemind/docs/reference/stack-deploys.md"
STEPS = {
    OperationStep.STACK_BACKUP: "stack backup",
    OperationStep.VOLUME_BACKUP: "volume backup",
    OperationStep.DEPLOY: "stack deploy",
    OperationStep.SETTINGS_CHANGE: "change of a stack's settings",
    OperationStep.ROLLOUT: "update or restart of an app with volumes",
    OperationStep.MIGRATION: "migration or hook",
    OperationStep.RESTORE: "start of a restore",
    OperationStep.RESTORE_STOP: "a restore's `stopping`",
    OperationStep.VOLUME_RESTORE: "volume or dump restore",
    OperationStep.UNDO: "volume undo, point-in-time restore",
    OperationStep.UPGRADE: "database upgrade",
    OperationStep.UPGRADE_CONVERSION: "its conversion",
    OperationStep.MOVE: "volume move",
    OperationStep.VOLUME_DELETE: "`volume delete`",
    OperationStep.DRAIN: "drain, reboot",
    OperationStep.LEAVE: "`leave`, scale-down",
    OperationStep.DAEMON_RESTART: "a node's turn in a cluster upgrade",
    OperationStep.CLUSTER_MAINTENANCE: "start of a reboot or cluster upgrade",
}
_RESTORE = (OperationStage.RESTORE_FETCH, OperationStage.RESTORE_SWAP)
NAMES: dict[tuple[OperationStage, ...], str] = {
    (OperationStage.BACKUP,): "backup",
    (OperationStage.DEPLOY,): "deploy or update",
    (OperationStage.DEPLOY_PENDING,): "deploy with pending steps",
    (OperationStage.HELM_CHANGE,): "Helm change",
    (OperationStage.MIGRATION,): "migration",
    (*_RESTORE, OperationStage.RESTORE_START): "restore",
    _RESTORE: "restore before `starting`",
    (OperationStage.RESTORE_FETCH, OperationStage.RESTORE_START): "restore in `fetching` or `starting`",
    (OperationStage.RESTORE_SWAP,): "restore in `stopping` or `loading`",
    (OperationStage.RESTORE_INCOMPLETE,): "incomplete restore",
    (OperationStage.RESTORE_UNDOABLE,): "expiry of a restore's undo data",
    (
        OperationStage.VOLUME_RESTORE,
        OperationStage.POINT_RESTORE,
        OperationStage.DUMP_LOAD,
    ): "volume, point-in-time or dump restore",
    (OperationStage.VOLUME_RESTORE,): "volume restore",
    (OperationStage.POINT_RESTORE,): "point-in-time restore",
    (OperationStage.DUMP_LOAD,): "dump restore",
    (OperationStage.UPGRADE_CHECK, OperationStage.UPGRADE_CONVERSION): "database upgrade",
    (OperationStage.UPGRADE_CONVERSION,): "database conversion",
    (OperationStage.MOVE,): "final sync of a move",
    (OperationStage.DATA_HOLD,): "[data hold](upgrading.md#databases-outside-their-volumes)",
    (OperationStage.REBOOT,): "reboot",
    (OperationStage.CLUSTER_UPGRADE,): "cluster upgrade",
}
"""A group comes before its parts."""


def _name(activities: Collection[OperationStage]) -> str:
    rest, names = set(activities), []
    for group, name in NAMES.items():
        if rest.issuperset(group):
            rest.difference_update(group)
            names.append(name)
    if rest:
        raise LookupError(f"NAMES has no entry for {sorted(rest)}")
    return "; ".join(names)


def render() -> str:
    rows = [(STEPS[step], _name(rule.waits), _name(rule.refused)) for step, rule in RULES.items()]
    rows = [("operation", "waits for", "is refused during"), ("---", "---", "---"), *rows]
    return "".join(f"| {' | '.join(row)} |\n".replace("|  |", "| |") for row in rows)


if __name__ == "__main__":
    PAGE.write_text(re.sub(r"(?m)^\| operation \| waits for \|.*\n(?:\|.*\n)*", lambda _: render(), PAGE.read_text()))
