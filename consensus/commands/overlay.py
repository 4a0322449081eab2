"""Raft commands that configure the overlay network, and report its state."""

from consensus.commands.base import Command
from consensus.model.overlay_network import Encryption, OverlayReport


class ExtendOverlay(Command, frozen=True):
    """Add an IPv4 or IPv6 range from which nodes get their subnets."""

    range: str
    ipv6: bool = False


class EncryptOverlay(Command, frozen=True):
    """Change the encryption of overlay traffic between nodes."""

    encryption: Encryption


class ReportOverlay(Command, frozen=True):
    """Record the state of the overlay on one node, as reported by its daemon."""

    node_id: str
    boot_id: str
    report: OverlayReport
