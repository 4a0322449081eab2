"""Reboots of machines."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from consensus.commands.base import Command
from consensus.model.reboot import Stage


class RebootPosition(Struct, frozen=True):
    """Where the leader has seen a run. Its command is refused if the run has gone on since."""

    run_id: str
    node_id: str
    stage: Stage


class BeginReboot(Command, frozen=True):
    """A user's order. It replaces the last run, and is refused while one is under way."""

    node_ids: tuple[str, ...]
    accept_gap: bool
    timeout_s: float


class CancelReboot(Command, frozen=True):
    """A user's order. It waits for a machine that may be rebooting, unless it is repeated.

    After a failure, it resolves the alert.
    """


class AdvanceReboot(Command, frozen=True):
    """Begins the next stage. The fields of `RebootStep` are `addresses` for `draining`, and `boot` for `rebooting`."""

    position: RebootPosition
    boot: str = ""
    addresses: tuple[str, ...] = ()


class DelayReboot(Command, frozen=True):
    """Says what the stage waits for."""

    position: RebootPosition
    message: str


class EndReboot(Command, frozen=True):
    """Ends a run early. With `restores`, a node that the run has drained gets its earlier availability."""

    position: RebootPosition
    status: Literal["failed", "cancelled"]
    message: str
    restores: bool
