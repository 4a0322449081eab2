"""Raft commands that manage alert receivers and silences, and record the notifications that were sent."""

from msgspec import field

from consensus.commands.base import Command, CreateRow, DeleteRow, UpdateRow
from consensus.model.alert import Alert
from consensus.model.alert_receiver import AlertReceiver, Silence


class CreateAlertReceiver(CreateRow[AlertReceiver], frozen=True):
    pass


class UpdateAlertReceiver(UpdateRow[AlertReceiver], frozen=True):
    pass


class DeleteAlertReceiver(DeleteRow[AlertReceiver], frozen=True):
    pass


class CreateSilence(CreateRow[Silence], frozen=True):
    pass


class UpdateSilence(UpdateRow[Silence], frozen=True):
    pass


class DeleteSilence(DeleteRow[Silence], frozen=True):
    pass


class RecordSentAlerts(Command, frozen=True):
    """Record which notifications `receiver` was sent.

    `begun` are the new alerts, and `ended` are the ids of the resolved alerts.
    """

    receiver: str
    begun: list[Alert] = field(default_factory=list)
    ended: list[str] = field(default_factory=list)
