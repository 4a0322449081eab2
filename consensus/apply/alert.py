"""Applies commands that raise, acknowledge and resolve alerts.

Raising an existing alert again only updates its message, and keeps its acknowledgement.
"""

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.apply.message_wording import apply_standard_wording
from consensus.commands import AcknowledgeAlert, RaiseAlert, ResolveAlert
from consensus.log.feature_levels import ALERT_KINDS_SINCE
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.model.event import EventType
from consensus.outcomes import AnyOutcome, Done, not_found

_PAST_EVENTS = (AlertKind.DISK_REVERTED, AlertKind.ARCHIVE_GAP, AlertKind.OUT_OF_MEMORY, AlertKind.HOST_PATH_SPLIT)


def raise_alert(draft: Draft, command: RaiseAlert) -> AnyOutcome:
    known = draft.state.alerts.get(command.alert.id)
    if known is None:
        draft.put(command.alert)
        _emit_alert_event(draft, EventType.ALERT_CREATED, command.alert)
    elif known.message != command.alert.message:
        draft.put(replace(known, message=command.alert.message))
    return Done()


def resolve(draft: Draft, command: ResolveAlert) -> AnyOutcome:
    alert = draft.state.alerts.get(command.alert_id)
    if alert is None:
        return not_found("alert", command.alert_id)
    draft.delete(Alert, alert.id)
    _emit_alert_event(draft, EventType.ALERT_RESOLVED, alert)
    return Done()


def raise_alert_of_kind(
    draft: Draft, kind: AlertKind, subject: str, severity: Severity, resource: str, message: str
) -> None:
    """Raise the alert of `kind` about `subject`, as a side effect of another command."""
    raised = Alert(
        id=kind.get_lifecycle_id(subject),
        severity=severity,
        resource=resource,
        message=apply_standard_wording(message, draft.state.feature_level),
        created_at_s=draft.time_s,
        kind=kind,
        subject=subject,
    )
    raise_alert(draft, RaiseAlert(raised))


def resolve_alert_of_kind(draft: Draft, kind: AlertKind, subject: str) -> None:
    """Resolve the alert of `kind` about `subject`, if there is one."""
    if kind.get_lifecycle_id(subject) in draft.state.alerts:
        resolve(draft, ResolveAlert(kind.get_lifecycle_id(subject)))


def acknowledge(draft: Draft, command: AcknowledgeAlert) -> AnyOutcome:
    alert = draft.state.alerts.get(command.alert_id)
    if alert is None:
        return not_found("alert", command.alert_id)
    # During an upgrade, this alert's kind is recorded only in its id.
    is_clone = (
        alert.topic[0] is AlertKind.NODE_CLONED
        and draft.state.feature_level >= ALERT_KINDS_SINCE[AlertKind.NODE_CLONED]
    )
    if is_clone or alert.kind in _PAST_EVENTS:
        # These alerts report a past event, so acknowledging them is the only way to resolve them.
        return resolve(draft, ResolveAlert(alert.id))
    draft.put(replace(alert, acknowledged_by=command.username, acknowledged_at_s=draft.time_s))
    return Done()


def _emit_alert_event(draft: Draft, event_type: EventType, alert: Alert) -> None:
    draft.emit_event(
        event_type,
        [f"alert/{alert.id}", alert.resource],
        id=alert.id,
        severity=alert.severity.value,
        resource=alert.resource,
        message=alert.message,
    )
