"""Creates the alerts of the leader."""

from __future__ import annotations

from msgspec.structs import replace

from consensus.commands import RaiseAlert
from consensus.log.features import ALERT_KINDS_SINCE, FIELDS_SINCE
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.store.state import State


def raise_alert(
    state: State,
    kind: AlertKind,
    subject: str = "",
    *,
    severity: Severity,
    resource: str,
    message: str,
    wall_s: float,
) -> RaiseAlert:
    """`subject` is the name of an app or a node, or "" for the whole cluster. `wall_s` is Unix time."""
    alert = Alert(id=kind.id_of(subject), severity=severity, resource=resource, message=message, created_at_s=wall_s)
    if state.feature_level >= ALERT_KINDS_SINCE.get(kind, FIELDS_SINCE[Alert, "kind"]):
        alert = replace(alert, kind=kind, subject=subject)
    return RaiseAlert(alert)
