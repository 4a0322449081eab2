"""Applies commands for alert receivers (notification destinations) and for silences."""

from consensus.apply import generic_rows
from consensus.apply.draft import Draft
from consensus.commands import (
    CreateAlertReceiver,
    CreateSilence,
    DeleteAlertReceiver,
    RecordSentAlerts,
    UpdateAlertReceiver,
)
from consensus.encoding.timestamp import parse_deadline
from consensus.model.alert_receiver import AlertReceiver, SentAlert, Silence, make_sent_alert_id
from consensus.outcomes import AnyOutcome, Done, Refusal, invalid, not_found
from consensus.queries.apps import secret_and_config_usage


def create(draft: Draft, command: CreateAlertReceiver) -> AnyOutcome:
    return _check_secret_exists(draft, command.row) or generic_rows.create(draft, command)


def update(draft: Draft, command: UpdateAlertReceiver) -> AnyOutcome:
    return _check_secret_exists(draft, command.row) or generic_rows.update(draft, command)


def _check_secret_exists(draft: Draft, receiver: AlertReceiver) -> Refusal | None:
    if (
        not receiver.secret
        or secret_and_config_usage.find_secret_key_by_reference(draft.state, receiver.secret) is not None
    ):
        return None
    return invalid(f"{receiver.kind}.secret: there is no secret {receiver.secret!r}")


def delete(draft: Draft, command: DeleteAlertReceiver) -> AnyOutcome:
    for row in sorted(draft.state.sent_alerts.values(), key=lambda row: row.id):
        if row.receiver == command.name:
            draft.delete(SentAlert, row.id)
    return generic_rows.delete(draft, command)


def record_sent_alerts(draft: Draft, command: RecordSentAlerts) -> AnyOutcome:
    if command.receiver not in draft.state.alert_receivers:
        return not_found("alert receiver", command.receiver)
    for alert in command.begun:
        draft.put(SentAlert(id=make_sent_alert_id(command.receiver, alert.id), receiver=command.receiver, alert=alert))
    for alert_id in command.ended:
        if (key := make_sent_alert_id(command.receiver, alert_id)) in draft.state.sent_alerts:
            draft.delete(SentAlert, key)
    return Done()


def create_silence(draft: Draft, command: CreateSilence) -> AnyOutcome:
    """Create a silence, and delete the silences that have expired."""
    for silence in sorted(draft.state.silences.values(), key=lambda silence: silence.name):
        if parse_deadline(silence.until) <= draft.time_s:
            draft.delete(Silence, silence.name)
    return generic_rows.create(draft, command)
