"""The check before a reboot of machines; `hivemind/reboots` serves it on every node."""

from __future__ import annotations

from msgspec import Struct

from runtime.peers.nodes import Service


class RebootObstacles(Struct, frozen=True):
    """The reasons against a reboot, as sentences without a full stop.

    Attributes:
        problems: why it cannot be done.
        gaps: what it would interrupt. A user may accept these.
    """

    problems: list[str]
    gaps: list[str]


CHECK_REBOOT = Service("reboot.check", list[str], RebootObstacles)
"""Takes the ids of the nodes, and asks their machines."""
