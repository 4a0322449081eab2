"""Raises alerts when a vulnerability database update reveals policy violations in running images.

Vulnerabilities that were known when an image was deployed raise no alert, because that deploy was refused or got a
warning.
"""

from __future__ import annotations

from collections.abc import Collection

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.app import App
from consensus.model.image_scan import scan_key
from consensus.queries.alerts import Problem, reconcile_alert
from consensus.queries.apps.image_policy import describe_findings, drop_ignored_findings, list_images, list_policies
from consensus.store.state import State
from runtime.supervision.error_boundary import catch_and_report

_KIND = AlertKind.VULNERABLE_IMAGE


def plan(state: State, apps: Collection[str], wall_s: float) -> list[RaiseAlert | ResolveAlert]:
    """Return commands that update the alerts of `apps` and of all apps that have one. `wall_s` is Unix time."""
    commands: list[RaiseAlert | ResolveAlert] = []
    raised = {alert.topic[1] for alert in state.list_alerts(_KIND)}
    for name in sorted({*apps, *raised}):
        with catch_and_report(f"app {name}"):
            app = state.apps.get(name)
            problem = None if app is None else _find_new_vulnerabilities(state, app, wall_s)
            commands += reconcile_alert(state, _KIND, name, problem, wall_s)
    return commands


def _find_new_vulnerabilities(state: State, app: App, wall_s: float) -> Problem | None:
    for image in list_images(app.spec):
        scan = state.image_scans.get(scan_key(image))
        if scan is None or not scan.later:
            continue
        later = frozenset(scan.later)
        for policy in list_policies(state, app.spec.namespace):
            found = [
                one
                for one in drop_ignored_findings(policy, scan.findings, wall_s)
                if one.id in later and one.severity > policy.worst_allowed
            ]
            if found:
                message = (
                    f"new vulnerabilities in image {scan.image} of {app.name}: {describe_findings(found)}; deploy a"
                    " patched image"
                )
                return Problem(Severity.WARNING, f"app/{app.name}", message)
    return None
