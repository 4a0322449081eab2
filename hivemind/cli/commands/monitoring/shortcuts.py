"""The ``hivemind logs``, ``inspect`` and ``stats`` commands, which accept several resource types by name."""

import json
import re
import time
from collections.abc import Sequence
from typing import Any

import click

from hivemind.cli.connection.app_selector import fetch_labelled_apps
from hivemind.cli.connection.session import Session, pass_session_with_name_output
from hivemind.cli.output.replication import format_volume_details
from hivemind.cli.templates.list_view import ListView, Row, as_list_command
from hivemind.cli.templates.logs import LogSource, add_log_options, print_merged_logs
from hivemind.cli.templates.request_commands import MULTIPLE_NAMES, run_for_each_name
from hivemind.client.address import path_part
from hivemind.terminal.human_formats import format_size
lazy from hivemind.client import ApiError
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.progress.job_run_progress import get_newest_run_id

_KINDS = {
    "app": "/apps",
    "job": "/jobs",
    "container": "/containers",
    "node": "/nodes",
    "service": "/services",
    "volume": "/volumes",
    "stack": "/stacks",
}
"""The resource types that `inspect` searches, in order, with their API paths."""
_USAGE = {
    "CONTAINER": "id",
    "CPU %": "metrics.cpu_usage",
    "MEMORY": "memory",
    "LIMIT": "limit",
    "NETWORK IN": "received",
    "NETWORK OUT": "sent",
    "NODE": "node.id",
}
_SIZES = {"memory": "memory_usage", "limit": "memory_limit", "received": "network_rx", "sent": "network_tx"}
_USAGE_QUERY = """query($namespace: String, $offset: Int) {
    containers(limit: 1000, offset: $offset, namespace: $namespace) {
    id namespace app { name } node { id } metrics {
    cpu_usage memory_usage memory_limit network_rx network_tx block_read block_write timestamp } } }"""
_PAGE_SIZE = 1000
_NEWEST_S = 30.0
_CONTAINER_ID = re.compile(r".+\.\d+\.[0-9a-f]{10}")


@click.command(short_help="Show the logs of apps, containers and jobs.")
@click.argument("name", nargs=-1)
@click.option("--selector", "-l", metavar="KEY=VALUE", help="Include apps with this label.")
@click.option("--all-containers", is_flag=True, help="Include init containers and sidecars.")
@add_log_options
def logs(session: Session, name: Sequence[str], selector: str | None, all_containers: bool, **options: Any) -> None:
    """Show the logs of apps, containers, and the newest runs of jobs.

    Short for `hivemind app logs`, `hivemind container logs` and `hivemind job logs`. With several names, each line is
    prefixed with its container.
    """

    if selector is not None:
        name = [*name, *fetch_labelled_apps(session, selector)]
    if not name:
        raise click.UsageError("Missing argument 'NAME...'.")

    async def found(client: AsyncRequests) -> list[LogSource]:
        sources = [await _find_log_source(client, each, previous=options["previous"]) for each in dict.fromkeys(name)]
        return (
            sources
            if not all_containers
            else [each for one in sources for each in await _add_sidecar_log_sources(client, one)]
        )

    print_merged_logs(session, session.ask(found), **options)


async def _find_log_source(client: AsyncRequests, name: str, *, previous: bool) -> LogSource:
    try:
        kind, found = await _find_resource_by_name(client, name, ("app", "job", "container"))
    except ApiError as error:
        # Nodes keep the logs of removed containers, including those of deleted apps.
        is_id = _CONTAINER_ID.fullmatch(name) is not None
        if error.status != 404 or not (is_id or previous):
            raise
        kind = "container" if is_id else "app"
    if kind == "job":
        return LogSource(("jobs", name, "runs", get_newest_run_id(found)))
    return LogSource((f"{kind}s", name), name if kind == "container" else "")


async def _add_sidecar_log_sources(client: AsyncRequests, source: LogSource) -> list[LogSource]:
    """Return `source` together with the log sources of its init containers and sidecars."""
    kind, name = source.owner[:2]
    if kind == "jobs":
        found = (await client.get(f"/jobs/{path_part(name)}"))["spec"]
    else:
        app = name if kind == "apps" else (await client.get(f"/containers/{path_part(name)}"))["app"]
        found = await client.get(f"/apps/{path_part(app)}")
    sides = [*(found.get("init_containers") or ()), *(found.get("sidecars") or ())]
    return [source, *(source._replace(side=each["name"]) for each in sides)]


@click.command()
@click.argument("name", **MULTIPLE_NAMES)
@click.option(
    "--format", "-f", "template", metavar="TEMPLATE", help="Print only these fields, such as '{{.image}} {{.status}}'."
)
@click.option("--type", "kind", type=click.Choice(list(_KINDS)), help="Look only for this resource type.")
@pass_session_with_name_output
def inspect(session: Session, name: Sequence[str], template: str | None, kind: str | None) -> None:
    """Show an app, job, container, node, service, volume or stack.

    Short for `hivemind app info`, `hivemind node info` and so on.
    """

    async def work(client: AsyncRequests, name: str) -> Any:
        noun, details = await _find_resource_by_name(client, name, (kind,) if kind else tuple(_KINDS))
        is_read = noun == "volume" and template is None and session.output == "table"
        return format_volume_details(details) if is_read else details

    if template is None:
        run_for_each_name(session, name, work)
        return

    async def all_of(client: AsyncRequests) -> list[Row]:
        return [await work(client, each) for each in name]

    ListView.from_template(template).print(session.output, session.ask(all_of))


async def _find_resource_by_name(client: AsyncRequests, name: str, kinds: Sequence[str]) -> tuple[str, Any]:
    """Return the type and details of the first resource with this name among `kinds`. Raises ApiError."""
    for kind in kinds:
        try:
            return kind, await client.get(f"{_KINDS[kind]}/{path_part(name)}")
        except ApiError as error:
            if error.status != 404:
                raise
            refusal = error
    if len(kinds) > 1:
        refusal.args = (f"there is no {', '.join(kinds[:-1])} or {kinds[-1]} {name!r}",)
    raise refusal


@click.command(short_help="Show the resource usage of containers.")
@click.argument("name", nargs=-1)
@as_list_command(_USAGE, readable=lambda row: _format_stats_row(row))
def stats(session: Session, name: Sequence[str]) -> list[Row]:
    """Show the resource usage of all containers, or of the given apps and containers.

    CPU usage is in percent of one core. `hivemind container stats` shows one container in detail.
    """
    found = session.ask(lambda client: _fetch_containers_with_metrics(client, session.namespace))
    if any(row["metrics"] is None for row in found):
        remembered = session.ask(_fetch_metrics_from_history)
        found = [{**row, "metrics": row["metrics"] or remembered.get(row["id"])} for row in found]
    rows = [row for row in found if row["metrics"] is not None]
    return [row for row in rows if not name or not _list_container_aliases(row).isdisjoint(name)]


async def _fetch_containers_with_metrics(client: AsyncRequests, namespace: str | None) -> list[Row]:
    """Return all containers with their metrics."""
    found: list[Row] = []
    while True:
        variables = {"namespace": namespace, "offset": len(found)}
        answer = await client.raw("POST", "/graphql", body={"query": _USAGE_QUERY, "variables": variables})
        more = json.loads(answer)["data"]["containers"]
        found += more
        if len(more) < _PAGE_SIZE:
            return found


async def _fetch_metrics_from_history(client: AsyncRequests) -> dict[str, dict[str, Any]]:
    """Return each container's latest metrics from the nodes' history.

    This is the fallback for containers whose live metrics did not arrive in time.
    """
    since = f"{time.time() - _NEWEST_S:.0f}"
    try:
        series = (await client.get("/history", by="container", since=since, step="15s"))["series"]
    except ApiError as error:
        if error.status != 404:
            raise
        return {}  # a server of an older version
    metrics = {}
    for row in series:
        pairs = [(cpu, size) for cpu, size in zip(row["cpu"], row["memory"], strict=True) if None not in (cpu, size)]
        if pairs:
            unknown = dict.fromkeys(
                ("memory_limit", "network_rx", "network_tx", "block_read", "block_write", "timestamp")
            )
            cpu, size = pairs[-1]
            metrics[row["name"]] = {"cpu_usage": round(100 * cpu, 2), "memory_usage": int(size), **unknown}
    return metrics


def _list_container_aliases(container: dict[str, Any]) -> set[str]:
    """Return the names that select a container: its ID, its short names, and the name of its app or job."""
    numbered = container["id"].rpartition(".")[0]
    name, _, slot = numbered.rpartition(".")
    return {container["id"], numbered, f"{name}-{slot}", name}


def _format_stats_row(container: dict[str, Any]) -> dict[str, Any]:
    """Format a row for a table, with units on the sizes and a rounded CPU percentage."""
    metrics = container["metrics"]
    sizes = {
        column: None if (value := metrics[field]) is None else format_size(value) for column, field in _SIZES.items()
    }
    return {**container, "metrics": {**metrics, "cpu_usage": round(metrics["cpu_usage"], 1)}, **sizes}
