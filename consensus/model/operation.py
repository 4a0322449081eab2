"""Types for detecting conflicts between long-running operations, such as backups, deploys and restores.

`OperationStage` and `OperationStep` index the conflict table in `consensus.queries.operations.operation_conflicts`.
`Operation` records a running operation that has no stored record of its own.
"""

import enum

from msgspec import Struct


class OperationStage(enum.StrEnum):
    """A stage of a running operation that may block other operations."""

    BACKUP = "backup"
    DEPLOY = "deploy"
    DEPLOY_PENDING = "deploy-pending"
    HELM_CHANGE = "helm-change"
    MIGRATION = "migration"
    RESTORE_FETCH = "restore-fetch"
    RESTORE_SWAP = "restore-swap"
    RESTORE_START = "restore-start"
    RESTORE_INCOMPLETE = "restore-incomplete"
    RESTORE_UNDOABLE = "restore-undoable"
    VOLUME_RESTORE = "volume-restore"
    POINT_RESTORE = "point-restore"
    DUMP_LOAD = "dump-load"
    UPGRADE_CHECK = "upgrade-check"
    UPGRADE_CONVERSION = "upgrade-conversion"
    MOVE = "move"
    DATA_HOLD = "data-hold"
    REBOOT = "reboot"
    CLUSTER_UPGRADE = "cluster-upgrade"


class OperationStep(enum.StrEnum):
    """An action that is checked for conflicts: starting an operation, or entering a more disruptive stage."""

    STACK_BACKUP = "stack-backup"
    VOLUME_BACKUP = "volume-backup"
    DEPLOY = "deploy"
    SETTINGS_CHANGE = "settings-change"
    ROLLOUT = "rollout"
    MIGRATION = "migration"
    RESTORE = "restore"
    RESTORE_STOP = "restore-stop"
    VOLUME_RESTORE = "volume-restore"
    UNDO = "undo"
    UPGRADE = "upgrade"
    UPGRADE_CONVERSION = "upgrade-conversion"
    MOVE = "move"
    VOLUME_DELETE = "volume-delete"
    DRAIN = "drain"
    LEAVE = "leave"
    DAEMON_RESTART = "daemon-restart"
    CLUSTER_MAINTENANCE = "cluster-maintenance"


class Operation(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The record of an operation that one daemon is running, usually for the duration of a request.

    The operation ends at the latest when that daemon stops.

    Attributes:
        step: the action to check against the conflict table. `activity` is the operation's stage once it is allowed to
            start.
        title: a description for messages, such as ``the restore of volume data``.
        stack: the affected stack, or "". `volume` is the key of the volume whose data the operation replaces, or "".
        node_id: the node to which the data is written.
        driver: the node that runs the operation. `boot_id` identifies that node's daemon process.
        holds_tasks: whether tasks that mount `volume` stay pending until the operation ends.
    """

    id: str
    step: OperationStep
    activity: OperationStage
    title: str
    stack: str = ""
    volume: str = ""
    node_id: str = ""
    driver: str
    boot_id: str
    since_s: float = 0.0
    is_waiting: bool = False
    holds_tasks: bool = False
