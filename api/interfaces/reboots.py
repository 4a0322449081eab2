"""The safety check that runs before machines are rebooted. `hivemind/reboots` serves it on every node."""

from msgspec import Struct

from runtime.peers.rpc import Service


class RebootBlockers(Struct, frozen=True):
    """The reasons not to reboot, each as a sentence without a final period.

    Attributes:
        problems: blockers that make the reboot impossible.
        gaps: the downtime that the reboot would cause. A user may accept this.
    """

    problems: list[str]
    gaps: list[str]


CHECK_REBOOT = Service("reboot.check", list[str], RebootBlockers)
"""Takes the IDs of the nodes to reboot, and checks their machines."""
