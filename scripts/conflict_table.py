"""Writes the table of conflicts (`consensus.queries.stacks.operations.RULES`) into the manual."""

from __future__ import annotations

import re
from collections.abc import Collection
from pathlib import Path

from consensus.model.operation import Activity, Step
from consensus.queries.stacks.operations import RULES

PAGE = Path(__file__).parents[1] / "hivemind/docs/reference/overlaps.md"
STEPS = {
    Step.STACK_BACKUP: "stack backup",
    Step.VOLUME_BACKUP: "volume backup",
    Step.DEPLOY: "stack deploy",
    Step.SETTINGS_CHANGE: "change of a stack's settings",
    Step.ROLLOUT: "update or restart of an app with volumes",
    Step.MIGRATION: "migration or hook",
    Step.RESTORE: "start of a restore",
    Step.RESTORE_STOP: "a restore's `stopping`",
    Step.VOLUME_RESTORE: "volume or dump restore",
    Step.UNDO: "volume undo, point-in-time restore",
    Step.UPGRADE: "database upgrade",
    Step.UPGRADE_CONVERSION: "its conversion",
    Step.MOVE: "volume move",
    Step.VOLUME_DELETE: "`volume delete`",
    Step.DRAIN: "drain, reboot",
    Step.LEAVE: "`leave`, scale-down",
    Step.DAEMON_RESTART: "a node's turn in a cluster upgrade",
    Step.CLUSTER_MAINTENANCE: "start of a reboot or cluster upgrade",
}
_RESTORE = (Activity.RESTORE_FETCH, Activity.RESTORE_SWAP)
NAMES: dict[tuple[Activity, ...], str] = {
    (Activity.BACKUP,): "backup",
    (Activity.DEPLOY,): "deploy or update",
    (Activity.DEPLOY_PENDING,): "deploy with pending steps",
    (Activity.HELM_CHANGE,): "Helm change",
    (Activity.MIGRATION,): "migration",
    (*_RESTORE, Activity.RESTORE_START): "restore",
    _RESTORE: "restore before `starting`",
    (Activity.RESTORE_FETCH, Activity.RESTORE_START): "restore in `fetching` or `starting`",
    (Activity.RESTORE_SWAP,): "restore in `stopping` or `loading`",
    (Activity.RESTORE_INCOMPLETE,): "incomplete restore",
    (Activity.RESTORE_UNDOABLE,): "expiry of a restore's undo data",
    (Activity.VOLUME_RESTORE, Activity.POINT_RESTORE, Activity.DUMP_LOAD): "volume, point-in-time or dump restore",
    (Activity.VOLUME_RESTORE,): "volume restore",
    (Activity.POINT_RESTORE,): "point-in-time restore",
    (Activity.DUMP_LOAD,): "dump restore",
    (Activity.UPGRADE_CHECK, Activity.UPGRADE_CONVERSION): "database upgrade",
    (Activity.UPGRADE_CONVERSION,): "database conversion",
    (Activity.MOVE,): "final sync of a move",
    (Activity.DATA_HOLD,): "[data hold](upgrading.md#databases-outside-their-volumes)",
    (Activity.REBOOT,): "reboot",
    (Activity.CLUSTER_UPGRADE,): "cluster upgrade",
}
"""A group comes before its parts."""


def _name(activities: Collection[Activity]) -> str:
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
    PAGE.write_text(re.sub(r"(?m)^\| operation \|.*\n(?:\|.*\n)*", lambda _: render(), PAGE.read_text()))
