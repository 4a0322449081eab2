"""RPC services of the node that upgrades the cluster to its own build. `hivemind/upgrade` serves them.

Their callers necessarily run other versions, so these Structs may only ever gain fields with defaults.
"""

import enum

from msgspec import Struct

from runtime.container_access import NodeUnreachable
from runtime.peers.responses import ErrorCodeMapping
from runtime.peers.rpc import NOTHING, Service


class UpgradeRefused(Exception):
    """The upgrade request was refused, and nothing was changed. The message lists all reasons."""


class UpgradeStatus(enum.StrEnum):
    """The status of a cluster upgrade.

    `PLANNED` is a dry run. `INCOMPLETE` means that the only nodes left must be upgraded manually.
    """

    PLANNED = "planned"
    RUNNING = "running"
    COMPLETED = "completed"
    INCOMPLETE = "incomplete"
    FAILED = "failed"
    CANCELLED = "cancelled"


class NodeUpgradeStatus(enum.StrEnum):
    """The status of one node in a cluster upgrade.

    `CURRENT` nodes already ran the new build before the upgrade. `MANUAL` nodes need an operator to run a command.
    """

    CURRENT = "current"
    WAITING = "waiting"
    UPGRADING = "upgrading"
    UPGRADED = "upgraded"
    ROLLED_BACK = "rolled_back"
    FAILED = "failed"
    MANUAL = "manual"


class NodeUpgrade(Struct, frozen=True, kw_only=True):
    """One node's progress in a cluster upgrade.

    Attributes:
        method: how Hivemind was installed: script, deb, uv, container, clone or other; "" if the node's version does
            not report it.
        version: the node's version before the upgrade.
        digest: identifies its Hivemind build before the upgrade; "" if its version does not report one.
        command: for a node with the status `manual`, the command that upgrades it when run as root on its machine.
        log: for a node that rolled back, the last log lines of the new version.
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
        id: the upgrade's ID; "" for a dry run.
        version: the version of the new build.
        digest: identifies the new build, even among builds of the same version.
        backup: the file on the source node's machine that holds the cluster state from before the upgrade; null if none
            was needed.
        nodes: all members. Waiting nodes are listed in upgrade order, which changes with the leader.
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
    """A request to start a cluster upgrade.

    `source` is the node whose build all nodes receive. If it is None, the called node picks the node with the newest
    build.
    """

    source: str | None = None
    dry_run: bool = False


class LastUpgrade(Struct, frozen=True):
    """The most recent upgrade for which the responding node was the source."""

    upgrade: Upgrade | None = None


_ERRORS = ErrorCodeMapping(UpgradeRefused, NodeUnreachable, {})
START_UPGRADE = Service("upgrade.start", UpgradeRequest, Upgrade, 180.0, _ERRORS)
"""Starts an upgrade, and responds once the state is backed up. Raises UpgradeRefused and NodeUnreachable."""
CANCEL_UPGRADE = Service("upgrade.cancel", NOTHING, Upgrade, 10.0, _ERRORS)
READ_UPGRADE = Service("upgrade.read", NOTHING, LastUpgrade, 4.0)
