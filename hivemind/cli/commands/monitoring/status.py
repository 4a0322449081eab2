"""The ``hivemind status``, ``wait`` and ``version`` commands."""

import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import click
from msgspec.structs import replace

from hivemind.cli.commands.backups.status import print_backup_summary
from hivemind.cli.connection.app_selector import fetch_labelled_apps
from hivemind.cli.connection.connection_target import are_all_loopback_http
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.installed_version import read_installed_version
from hivemind.cli.waits.waiting_operations import describe_waiting_operations
from hivemind.client import ApiError, ClientError, UntrustedServer
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.control_escaping import escape_control_sequences
from hivemind.terminal.notes_and_exit_codes import ExitCode, print_note
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.client import Client, Response
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.progress.app_progress import wait_for_replicas
lazy from hivemind.progress.diagnosis import describe_alert_with_advice
lazy from hivemind.progress.job_run_progress import wait_for_newest_run
lazy from hivemind.progress.polling import poll_until
lazy from hivemind.progress.root_cause import describe_alert_group, group_alerts_by_root_cause

_CONTAINER = re.compile(r".+[.-]\d+(\.[0-9a-f]{10})?")
_MAX_LISTED_ALERTS = 5
_ROOT_CAUSES = ("node-lost", "node-unreachable", "link-broken", "engine-unavailable", "disk-full")


@click.command()
@pass_session
def status(session: Session) -> None:
    """Show the cluster's health, backups and most urgent alerts."""
    health = session.ask(lambda client: client.get("/health"))
    if session.output != "table":
        print_in_output_format(session.output, health)
        return
    has_alerts = session.credentials is not None and any(health["alerts"].values())
    alerts = _fetch_alerts(session) if has_alerts else []
    loss = next((alert for alert in alerts if alert["kind"] == "quorum-lost"), None)
    stored = {**health["alerts"], "critical": health["alerts"]["critical"] - (loss is not None)}
    counts = ", ".join(f"{number} {severity}" for severity, number in stored.items() if number > 0)
    if health["leader"] is None:
        counts = "unknown without a leader" + (f"; earlier: {counts}" if counts else "")
    print_in_output_format(
        "table", {"status": health["status"], "leader": health["leader"], "alerts": counts or "none"}
    )
    rows = [{"component": name, **component} for name, component in health["components"].items()]
    rows = [{**row, "healthy": None, "unhealthy": None} if row["status"] == "unknown" else row for row in rows]
    columns = {name.upper(): name for name in ("component", "status", "total", "healthy", "unhealthy")}
    if any(row.get("unchecked") and row["status"] != "unknown" for row in rows):
        rows, columns = [{"unchecked": None, **row} for row in rows], {**columns, "NO CHECK": "unchecked"}
    print_in_output_format("table", rows, columns)
    # Older versions do not report failing components.
    if failing := health.get("failing_parts"):
        print_in_output_format("table", failing, {"NODE": "node_id", "FAILING PART": "part"})
    if health["leader"] is None:
        advice = loss["message"] if loss else "start the machines that are down, or see `hivemind help recovery`"
        print_note(escape_control_sequences(f"there is no leader: {advice}"))
        print_note("until then, apps on replicated volumes are fenced unless their node reaches all their replicas")
    elif session.credentials is not None:
        print_backup_summary(session)
        for line in session.ask(describe_waiting_operations):
            print_note(line)
        if alerts:
            _print_most_urgent_alerts(alerts)


def _fetch_alerts(session: Session) -> list[dict[str, Any]]:
    try:
        return list(fetch_all_rows(session, "/alerts", "alerts"))
    except ApiError as error:
        # Unlike the health endpoint, alerts require authentication, which may fail on a node without a leader.
        if error.status not in (401, 403, 503):
            raise
        return []


def _print_most_urgent_alerts(alerts: list[dict[str, Any]]) -> None:
    alerts = sorted(alerts, key=lambda alert: (alert["severity"] != "critical", alert["kind"] not in _ROOT_CAUSES))
    groups = group_alerts_by_root_cause(alerts)
    for group in groups[:_MAX_LISTED_ALERTS]:
        alert = group[0]
        # Earlier versions have no titles.
        title, text = alert.get("title") or "", describe_alert_with_advice(alert)
        is_repeated = text.lower().startswith(title.lower())
        words = [describe_alert_group(group)] if group[1:] else [text] if is_repeated else [title, text]
        print_note(escape_control_sequences(": ".join(filter(None, (alert["severity"], *words)))))
    if more := sum(map(len, groups[_MAX_LISTED_ALERTS:])):
        print_note(f"and {more} more: `hivemind alert ls`")


def _parse_wait_condition(context: click.Context, parameter: click.Parameter, value: str | None) -> str:
    """Parse the condition of kubectl's `wait --for` flag."""
    condition = (value or "ready").lower().removeprefix("condition=").removesuffix("=true")
    if condition not in ("ready", "available", "complete"):
        raise click.BadParameter(f"expected condition=Ready or Complete, got {value!r}: only these are waited for")
    return condition


@click.command()
@click.argument("app", nargs=-1)
@click.option("--nodes", default=1, show_default=True, help="Number of nodes that must be ready.")
@click.option("--timeout", type=DurationType(), help="Time to wait (default: 30s, for apps 300s).")
@click.option("--for", "condition", hidden=True, callback=_parse_wait_condition)
@click.option("--selector", "-l", metavar="KEY=VALUE", help="Wait for the apps with this label.")
@pass_session
def wait(
    session: Session, app: Sequence[str], nodes: int, timeout: float | None, condition: str, selector: str | None
) -> None:
    """Wait until apps are ready or, without APP, until the cluster has a leader and enough ready nodes.

    Exits 1 after --timeout.
    """
    if selector is not None:
        app = fetch_labelled_apps(session, selector)
    if condition == "complete" and app:
        for name in app:
            wait_for_newest_run(session, name, 300.0 if timeout is None else timeout)
    elif app:
        for name in [_resolve_app_name(session, each) for each in app]:
            wait_for_replicas(session, name, 300.0 if timeout is None else timeout)
            click.echo(f"{name} is ready")
    else:
        # Disable failover, because scripts wait for the specific node that they have restarted.
        _wait_for_leader_and_ready_nodes(
            replace(session, fails_over=False), nodes, 30.0 if timeout is None else timeout
        )


def _resolve_app_name(session: Session, name: str) -> str:
    """Resolve a container name such as ``web-1`` to its app. Other names are returned unchanged."""
    if _CONTAINER.fullmatch(name) is None:
        return name

    async def find(client: AsyncRequests) -> str:
        for kind, field in (("apps", "name"), ("containers", "app")):
            with suppress(ApiError):
                return str((await client.get(f"/{kind}/{path_part(name)}"))[field])
        return name

    return session.ask(find)


def _wait_for_leader_and_ready_nodes(session: Session, nodes: int, timeout: float) -> None:
    async def ask_health(client: Client) -> Response:
        try:
            return await client.request("GET", "/health")
        except UntrustedServer:
            if not are_all_loopback_http(session.servers):
                raise
        # After `admin restore` this machine's cluster has a new CA, and scripts wait before they log in again. The
        # request needs no credentials.
        async with Client(*session.servers) as anonymous:
            return await anonymous.request("GET", "/health")

    async def missing(client: Client) -> str | None:
        try:
            answer = await ask_health(client)
        except ClientError as error:
            return str(error)
        ready = answer.data["components"]["nodes"]["healthy"]
        if ready < nodes:
            return f"{ready} of {nodes} nodes are ready"
        return None if answer.leader else "the cluster has no leader"

    async def until_ready(client: Client) -> str | None:
        problem: str | None = "no response yet"
        client.continuity = None  # This wait reports outages itself.

        async def look() -> bool:
            nonlocal problem
            problem = await missing(client)
            return problem is None

        await poll_until(look, timeout)
        return problem

    problem = session.run(until_ready)
    if problem is not None:
        click.echo(f"hivemind: not ready after {timeout:g} s: {problem}", err=True)
        sys.exit(ExitCode.GENERAL)


@click.command()
@click.option("--client", "--short", is_flag=True, hidden=True, expose_value=False)
def version() -> None:
    """Print the version."""
    click.echo(read_installed_version())
