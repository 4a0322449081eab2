"""Plans the alerts about domains without a certificate, and about certificates that expire soon."""

from collections.abc import Iterable, Iterator

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.encoding.timestamp import format_utc
from consensus.model.alert import AlertKind, Severity
from consensus.model.certificate import Certificate, IssuedCertificate
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alerts
from consensus.queries.network.certificates import CertificateIndex, list_used_keys
from consensus.store.state import State

UPLOADED_EXPIRY_WARNING_S = 14 * 86_400.0
"""How long before its expiry an uploaded certificate raises an alert, capped at a sixth of its lifetime."""
_KIND = AlertKind.CERTIFICATE_PROBLEM
_FAILURES_BEFORE_ALERT = 2
"""The number of failed attempts before a missing certificate raises an alert. New DNS records take a moment."""


def plan_certificate_alerts(
    state: State, choice: CertificateIndex, now_s: float
) -> Iterator[RaiseAlert | ResolveAlert]:
    """Yield the commands that raise, update and resolve the alerts about the certificates that routes use.

    `now_s` is Unix time.
    """
    rows = (state.certificates[key] for key in list_used_keys(state, choice) if key in state.certificates)
    problems = {
        (_KIND, row.name): problem for row in rows if (problem := _find_certificate_problem(row, now_s)) is not None
    }
    return reconcile_alerts(state, [_KIND], problems, now_s)


def find_next_alert_time_s(rows: Iterable[Certificate], now_s: float) -> float:
    """Return the next Unix time at which an alert may become due without any change of the state."""
    times = (
        at_s for row in rows if row.issued is not None for at_s in (_expiry_alert_time_s(row), row.issued.not_after_s)
    )
    return min((at_s for at_s in times if at_s > now_s), default=float("inf"))


def _find_certificate_problem(row: Certificate, now_s: float) -> ObservedProblem | None:
    issued, failure, resource = row.issued, row.failure, f"certificate/{row.name}"
    if issued is None:
        if failure is None or failure.attempts < _FAILURES_BEFORE_ALERT:
            return None
        return ObservedProblem(
            Severity.WARNING, resource, f"{strip_namespace(row.name)} has no certificate: {failure.reason}"
        )
    if now_s < _expiry_alert_time_s(row):
        return None
    update = f"`hivemind certificate update {format_for_command(row.name, row.namespace)} CERTIFICATE KEY` replaces it"
    remedy = update if failure is None else failure.reason
    message = f"certificate {row.name} {_describe_expiry(issued, now_s)}: {remedy}"
    return ObservedProblem(Severity.CRITICAL if issued.not_after_s <= now_s else Severity.WARNING, resource, message)


def _expiry_alert_time_s(row: Certificate) -> float:
    """Return the Unix time from which a certificate's upcoming expiry raises an alert.

    Automatically managed certificates should have been renewed by then.
    """
    issued = row.issued
    assert issued is not None
    sixth_s = (issued.not_after_s - issued.not_before_s) / 6
    return issued.not_after_s - (min(UPLOADED_EXPIRY_WARNING_S, sixth_s) if row.source == "uploaded" else sixth_s)


def _describe_expiry(issued: IssuedCertificate, now_s: float) -> str:
    return f"{'expired' if issued.not_after_s <= now_s else 'expires'} on {format_utc(issued.not_after_s)[:10]}"
