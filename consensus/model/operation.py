"""The terms of the table of conflicts (`consensus.queries.operations`), and the rows of operations without another."""

from __future__ import annotations

import enum

from msgspec import Struct


class Activity(enum.StrEnum):
    """A stage of a long operation, as far as it affects other operations."""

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


class Step(enum.StrEnum):
    """The start of an operation, or of a stage that disturbs more than the one before."""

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
    """An operation that one daemon runs, mostly for the duration of a request. It ends with that daemon at the latest.

    Attributes:
        step: what it asks the table for. `activity` is what it does once it may start.
        title: such as ``the restore of volume data``.
        stack: with `volume`, the key of the volume whose data it replaces; "" if there is none.
        node_id: where it puts the data.
        driver: with `boot_id`, the node and the daemon that run it.
    """

    id: str
    step: Step
    activity: Activity
    title: str
    stack: str = ""
    volume: str = ""
    node_id: str = ""
    driver: str
    boot_id: str
    since_s: float = 0.0
    is_waiting: bool = False
