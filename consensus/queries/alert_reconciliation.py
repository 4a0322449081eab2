"""Reconciles stored alerts with observed problems, by computing the commands that raise and resolve alerts."""

from collections.abc import Container, Iterable, Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.log.feature_levels import ALERT_KINDS_SINCE, FIELDS_SINCE
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.store.state import State
from consensus.store.tables import find_resource_namespace


class ObservedProblem(Struct, frozen=True):
    """An observed problem: the desired content of an alert.

    Attributes:
        headline: a prefix of `message`. A change in this prefix updates the alert immediately, without waiting for a
            refresh.
    """

    severity: Severity
    resource: str
    message: str
    headline: str = ""


def reconcile_alerts(
    state: State,
    kinds: Iterable[AlertKind],
    problems: Mapping[tuple[AlertKind, str], ObservedProblem],
    wall_s: float,
    *,
    refresh: bool = True,
) -> Iterator[RaiseAlert | ResolveAlert]:
    """Yield the commands that reconcile all alerts of `kinds` with `problems`, keyed by (kind, subject).

    See `reconcile_alert` for the rules.
    """
    raised = {(kind, alert.topic[1]) for kind in kinds for alert in state.list_alerts(kind)}
    for kind, subject in sorted(raised | problems.keys()):
        yield from reconcile_alert(state, kind, subject, problems.get((kind, subject)), wall_s, refresh=refresh)


def reconcile_alert(
    state: State, kind: AlertKind, subject: str, problem: ObservedProblem | None, wall_s: float, *, refresh: bool = True
) -> Iterator[RaiseAlert | ResolveAlert]:
    """Yield the commands that reconcile one alert with `problem`. None resolves the alert.

    If the problem becomes critical, a new alert replaces the old one. An alert's severity is never lowered. Without
    `refresh`, the message is updated only when the problem's headline changes, which saves log entries. `wall_s` is
    Unix time.
    """
    if (
        problem
        and state.clones
        and state.is_restore_test_namespace(find_resource_namespace(state, problem.resource) or "")
    ):
        problem = None  # The restore test's own result reports the problem.
    alert = state.alerts.get(kind.get_lifecycle_id(subject))
    critical = problem is not None and problem.severity is Severity.CRITICAL
    if alert is not None and (problem is None or (critical and alert.severity is not Severity.CRITICAL)):
        yield ResolveAlert(alert.id)
        alert = None
    if problem is None:
        return
    if alert is None:
        yield raise_alert(
            state,
            kind,
            subject,
            severity=problem.severity,
            resource=problem.resource,
            message=problem.message,
            wall_s=wall_s,
        )
    elif alert.message != problem.message and (refresh or not alert.message.startswith(problem.headline)):
        yield RaiseAlert(replace(alert, message=problem.message))


def make_resolve_alert_commands(
    state: State, kinds: Iterable[AlertKind], *, kept: Container[str]
) -> list[ResolveAlert]:
    """Return the commands that resolve the alerts of `kinds` whose subjects are not in `kept`."""
    alerts = (alert for kind in kinds for alert in state.list_alerts(kind))
    return [ResolveAlert(alert.id) for alert in alerts if alert.topic[1] not in kept]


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
    """Return the command that raises an alert.

    `subject` is the name of an app or node, or "" for the whole cluster. `wall_s` is Unix time.
    """
    alert = Alert(
        id=kind.get_lifecycle_id(subject), severity=severity, resource=resource, message=message, created_at_s=wall_s
    )
    if state.feature_level >= ALERT_KINDS_SINCE.get(kind, FIELDS_SINCE[Alert, "kind"]):
        alert = replace(alert, kind=kind, subject=subject)
    return RaiseAlert(alert)
