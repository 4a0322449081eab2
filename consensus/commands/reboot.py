"""Raft commands for rolling reboots of the cluster's machines."""

from typing import Literal

from msgspec import Struct

from consensus.commands.base import Command
from consensus.model.rolling_reboot import Stage


class RebootPosition(Struct, frozen=True):
    """The progress of a rolling reboot as the leader saw it. A command is rejected if the reboot has advanced since."""

    run_id: str
    node_id: str
    stage: Stage


class BeginReboot(Command, frozen=True):
    """Start a rolling reboot at a user's request. Replaces the last one's record; rejected while one is in progress."""

    node_ids: tuple[str, ...]
    accept_gap: bool
    timeout_s: float


class CancelReboot(Command, frozen=True):
    """Cancel a rolling reboot at a user's request.

    The cancellation waits for a machine that may be rebooting, unless the command is repeated. After a failed reboot,
    it resolves the alert.
    """


class AdvanceReboot(Command, frozen=True):
    """Start the next stage of a rolling reboot.

    `addresses` is stored in the `NodeRebootProgress` for the `draining` stage, and `boot` for the `rebooting` stage.
    """

    position: RebootPosition
    boot: str = ""
    addresses: tuple[str, ...] = ()


class DelayReboot(Command, frozen=True):
    """Record what the current stage of a rolling reboot is waiting for."""

    position: RebootPosition
    message: str


class EndReboot(Command, frozen=True):
    """End a rolling reboot early. With `restores`, a node that it has drained gets its previous availability back."""

    position: RebootPosition
    status: Literal["failed", "cancelled"]
    message: str
    restores: bool
