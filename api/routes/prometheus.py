"""API routes for Prometheus service discovery and for scraping the metrics of containers."""

from typing import Any

import msgspec

from api.containers import scraping
from api.containers.prometheus_discovery import find_targets, get_metrics_port_and_path, wants_scraping
from api.dispatch.call import Call
from api.http.errors import InvalidRequest, NotFound
from api.http.responses import RawResponse
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.containers import require_placed_task
from consensus.authorization.access import Access


async def list_targets(call: Call) -> RawResponse:
    """List the nodes and containers that expose metrics, in the format of Prometheus' `http_sd_configs`."""
    found = list(find_targets(call.state, call.deps.settings.scheme))
    return RawResponse(msgspec.json.encode(found), "application/json")


async def get_container_metrics(call: Call) -> RawResponse:
    """Get the metrics of a container whose app has the label `prometheus.io/scrape: "true"`."""
    task = require_placed_task(call)
    spec = call.state.resolve_task_spec(task)
    if not wants_scraping(spec):
        raise NotFound(f'app {task.app!r} lacks the label prometheus.io/scrape: "true"')
    try:
        port, path = get_metrics_port_and_path(spec)
    except ValueError as error:
        raise InvalidRequest(str(error)) from None
    return await scraping.fetch_page(call.deps.containers.connect(task, port), path, call.headers.get("accept", "*/*"))


ROUTES = (
    Route(
        method="GET",
        path="/metrics/targets",
        probe=True,
        access=Access.VIEW,
        permission="metrics:read",
        handler=list_targets,
        answer=list[dict[str, Any]],
        enveloped=False,
    ),
    Route(
        method="GET",
        path="/containers/{container_id}/metrics",
        probe=True,
        access=Access.VIEW,
        permission="containers:read",
        handler=get_container_metrics,
        media_type="text/plain",
        subject=RouteTargetRow("tasks", "container_id"),
    ),
)
RESOURCE_TYPES = ()
