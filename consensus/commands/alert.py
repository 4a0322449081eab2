"""Raft commands that raise, resolve and acknowledge alerts."""

from consensus.commands.base import Command
from consensus.model.alert import Alert


class RaiseAlert(Command, frozen=True):
    alert: Alert


class ResolveAlert(Command, frozen=True):
    alert_id: str


class AcknowledgeAlert(Command, frozen=True):
    """Record that the user `username` has seen the alert."""

    alert_id: str
    username: str
