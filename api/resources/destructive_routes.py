"""Classifies routes as destructive, which stops their unqualified names from resolving to a deleted row's namesake."""

from typing import Any

from api.resources.route import Route

ADDITIVE_ROUTES = frozenset(
    {
        "POST /apps/{app_name}/start",
        "POST /backup-schedules",
        "POST /backup-schedules/{name}/run",
        "POST /backup-schedules/{name}/verify",
        "POST /certificates/{certificate_name}/renew",
        "POST /cicd/pipelines/{id}/runs/{run_id}/rerun",
        "POST /cicd/pipelines/{id}/trigger",
        "POST /deployments",
        "POST /jobs/{name}/resume",
        "POST /jobs/{name}/trigger",
        # Its handler treats a scale-down as destructive.
        "POST /scale",
        "POST /volumes/{volume_name}/clone",
        "POST /volumes/{volume_name}/snapshots",
    }
)
"""The writes that take a name, and only add or start something."""


def is_destructive(route: Route[Any]) -> bool:
    """Return whether a route may delete, stop or overwrite what it names. A new write counts until it is listed."""
    return not route.reads and route.name not in ADDITIVE_ROUTES
