"""Makes the stored alerts equal the problems that were observed. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.log.features import ALERT_KINDS_SINCE, FIELDS_SINCE
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.store.state import State
from consensus.store.tables import find_resource_namespace


class Problem(Struct, frozen=True):
    """The content of an alert.

    Attributes:
        headline: the beginning of `message`, if a change in it is news that must not wait for a refresh.
    """

    severity: Severity
    resource: str
    message: str
    headline: str = ""


def match_alerts(
    state: State,
    kinds: Iterable[AlertKind],
    problems: Mapping[tuple[AlertKind, str], Problem],
    wall_s: float,
    *,
    refresh: bool = True,
) -> Iterator[RaiseAlert | ResolveAlert]:
    """Make the alerts of `kinds` equal `problems`, which are by kind and subject, as `match_alert` does for one."""
    raised = {(kind, alert.topic[1]) for kind in kinds for alert in state.list_alerts(kind)}
    for kind, subject in sorted(raised | problems.keys()):
        yield from match_alert(state, kind, subject, problems.get((kind, subject)), wall_s, refresh=refresh)


def match_alert(
    state: State, kind: AlertKind, subject: str, problem: Problem | None, wall_s: float, *, refresh: bool = True
) -> Iterator[RaiseAlert | ResolveAlert]:
    """Make one alert equal `problem`; None resolves it. `wall_s` is Unix time.

    If the problem becomes critical, a new alert replaces the old one. A raised alert does not become less severe.
    Without `refresh`, its message changes only with the problem's headline, which saves entries of the log.
    """
    if problem and state.clones and state.is_restore_test(find_resource_namespace(state, problem.resource) or ""):
        problem = None  # The test's own result reports it.
    alert = state.alerts.get(kind.id_of(subject))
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


def resolve_alerts(state: State, kinds: Iterable[AlertKind], *, kept: Container[str]) -> list[ResolveAlert]:
    """Resolve the alerts of `kinds` whose subjects are not among `kept`."""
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
    """`subject` is the name of an app or a node, or "" for the whole cluster. `wall_s` is Unix time."""
    alert = Alert(id=kind.id_of(subject), severity=severity, resource=resource, message=message, created_at_s=wall_s)
    if state.feature_level >= ALERT_KINDS_SINCE.get(kind, FIELDS_SINCE[Alert, "kind"]):
        alert = replace(alert, kind=kind, subject=subject)
    return RaiseAlert(alert)
