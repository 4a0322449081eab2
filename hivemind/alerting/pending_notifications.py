"""Computes which new and resolved alerts a receiver has not been notified of yet."""

from collections.abc import Iterable

from msgspec import Struct

from consensus.encoding.timestamp import parse_deadline
from consensus.model.alert import Alert, AlertKind
from consensus.model.alert_receiver import AlertReceiver
from consensus.queries.security.owner_authorization import explain_stopped_delegate, make_alert_subject
from consensus.store.state import State
from consensus.store.tables import find_resource_namespace

MAX_ALERTS = 200
"""The maximum number of new alerts, and of resolved alerts, per message. The rest go into the next message."""


class AlertNotification(Struct, frozen=True):
    """The contents of one notification to an alert receiver.

    Attributes:
        begun: new alerts, which the receiver has not been sent.
        ended: alerts that the receiver was sent, and that have since been resolved.
        lasting: alerts that the receiver was sent, and that are still firing and not silenced.
    """

    begun: list[Alert]
    ended: list[Alert]
    lasting: list[Alert]

    @property
    def has_changes(self) -> bool:
        return bool(self.begun or self.ended)


def build_notification(state: State, receiver: AlertReceiver, now_s: float) -> AlertNotification:
    """Return the notification that is due for `receiver`.

    An alert that is resolved before it is sent is never sent, and neither is its resolution.
    """
    sent = {row.alert.id: row.alert for row in state.sent_alerts.values() if row.receiver == receiver.name}
    if explain_stopped_delegate(state, "alert-receiver", receiver.name, now_s):
        # The receiver is disabled. Send one last alert to say so, so that its readers do not mistake silence for
        # health.
        last = state.alerts.get(
            AlertKind.OWNER_LOST.get_lifecycle_id(make_alert_subject("alert-receiver", receiver.name))
        )
        return AlertNotification(begun=[] if last is None or last.id in sent else [last], ended=[], lasting=[])
    alerts = _sort_alerts(state.alerts.values())
    audible = [alert for alert in alerts if not any(one.hides(alert, now_s) for one in state.silences.values())]
    return AlertNotification(
        begun=[alert for alert in audible if alert.id not in sent and _matches_receiver(state, receiver, alert)][
            :MAX_ALERTS
        ],
        ended=[alert for alert in _sort_alerts(sent.values()) if alert.id not in state.alerts][:MAX_ALERTS],
        lasting=[sent[alert.id] for alert in audible if alert.id in sent],
    )


def should_send_alert_to_receiver(state: State, receiver: AlertReceiver, alert: Alert, now_s: float) -> bool:
    """Return whether the receiver should be sent `alert`.

    This is for alerts that are not stored in the replicated state, such as the alert about a lost quorum.
    """
    is_silenced = any(one.hides(alert, now_s) for one in state.silences.values())
    is_stopped = explain_stopped_delegate(state, "alert-receiver", receiver.name, now_s)
    return not (is_silenced or is_stopped) and _matches_receiver(state, receiver, alert)


def _sort_alerts(alerts: Iterable[Alert]) -> list[Alert]:
    return sorted(alerts, key=lambda alert: (alert.created_at_s, alert.id))


def find_next_silence_end_s(state: State, now_s: float) -> float:
    """Return the Unix time at which the next silence expires, or infinity if there is none."""
    ends = (parse_deadline(silence.until) for silence in state.silences.values())
    return min((end_s for end_s in ends if end_s > now_s), default=float("inf"))


def _matches_receiver(state: State, receiver: AlertReceiver, alert: Alert) -> bool:
    if not receiver.accepts_severity(alert.severity):
        return False
    return not receiver.namespaces or find_resource_namespace(state, alert.resource) in receiver.namespaces
