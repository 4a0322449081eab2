"""The services of the node that upgrades the cluster to its own program; `hivemind/upgrade` serves them.

Their callers run other versions by their nature, so the Structs only ever gain fields with defaults.
"""

from __future__ import annotations

import enum

from msgspec import Struct

from runtime.container_access import NodeUnreachable
from runtime.peers.nodes import NOTHING, Service
from runtime.peers.responses import ErrorFamily


class UpgradeRefused(Exception):
    """Nothing was changed; the text has all reasons."""


class UpgradeStatus(enum.StrEnum):
    """`PLANNED` is a dry run. After an `INCOMPLETE` upgrade, only nodes that need a person's command are left."""

    PLANNED = "planned"
    RUNNING = "running"
    COMPLETED = "completed"
    INCOMPLETE = "incomplete"
    FAILED = "failed"
    CANCELLED = "cancelled"


class NodeUpgradeStatus(enum.StrEnum):
    """`CURRENT` nodes had the program before the upgrade. `MANUAL` ones need a person's command."""

    CURRENT = "current"
    WAITING = "waiting"
    UPGRADING = "upgrading"
    UPGRADED = "upgraded"
    ROLLED_BACK = "rolled_back"
    FAILED = "failed"
    MANUAL = "manual"


class NodeUpgrade(Struct, frozen=True, kw_only=True):
    """One node of an upgrade.

    Attributes:
        method: how it was installed: script, deb, uv, container, clone or other; "" if its version does not say.
        version: before the upgrade.
        digest: identifies its Hivemind build before the upgrade; "" if its version does not report one.
        command: upgrades a node with the status `manual`, as root on its machine.
        log: the last log lines of the new version on a node that has rolled back.
    """

    node_id: str
    status: NodeUpgradeStatus
    method: str
    version: str
    digest: str
    message: str = ""
    command: str = ""
    log: list[str] = []


class Upgrade(Struct, frozen=True, kw_only=True):
    """An upgrade of all nodes to the Hivemind build of the node `source`.

    Attributes:
        id: "" for a dry run.
        version: of the new build.
        digest: identifies the new build, even among builds of one version.
        backup: the file on the source's machine with the cluster's state before the upgrade; null if none was needed.
        nodes: all members. Waiting ones are in upgrade order, which changes with the leader.
    """

    id: str
    status: UpgradeStatus
    source: str
    version: str
    digest: str
    started_at: str
    finished_at: str | None = None
    message: str = ""
    backup: str | None = None
    warnings: list[str] = []
    nodes: list[NodeUpgrade]


class UpgradeRequest(Struct, frozen=True, kw_only=True):
    """`source`: the node whose program all get; None: the called node finds the one with the newest."""

    source: str | None = None
    dry_run: bool = False


class LastUpgrade(Struct, frozen=True):
    """The last upgrade whose source was the answering node."""

    upgrade: Upgrade | None = None


_ERRORS = ErrorFamily(UpgradeRefused, NodeUnreachable, {})
START_UPGRADE = Service("upgrade.start", UpgradeRequest, Upgrade, 180.0, _ERRORS)
"""Answers when the state is backed up. Raises UpgradeRefused, NodeUnreachable."""
CANCEL_UPGRADE = Service("upgrade.cancel", NOTHING, Upgrade, 10.0, _ERRORS)
READ_UPGRADE = Service("upgrade.read", NOTHING, LastUpgrade, 4.0)
