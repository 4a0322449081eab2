"""The ``hivemind container`` commands, which list containers and show their logs, stats and health."""

from collections.abc import Iterator, Sequence
from typing import Any

import click

from hivemind.cli.connection.name_completion import make_resource_name_completer
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.lazy_commands import LazyCommands
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.logs import LogSource, add_log_options, container_option, print_merged_logs
from hivemind.cli.templates.request_commands import MULTIPLE_NAMES, add_request
from hivemind.client import ApiError
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.progress.diagnosis import list_failing_app_notes
from hivemind.terminal.human_formats import with_formatted_ports
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {
    "ID": "id",
    "STATUS": "status",
    "HEALTH": "health.status",
    "NODE": "node_id",
    "IMAGE": "image",
    "RESTARTS": "restart_count",
    "STARTED": "started_at",
    "PORTS": "ports",
    "APP": "app",
    "REVISION": "revision",
    "MESSAGE": "message",
}
_FINISHED = ("completed", "failed", "stopped")


@click.group(commands=LazyCommands({"exec": "commands.containers.exec:exec_command"}))
def container() -> None:
    """Manage containers."""


def _list_table_footnotes(rows: Sequence[Row]) -> Iterator[str]:
    yield from list_failing_app_notes(rows)
    if not rows:
        yield "`hivemind app ls` also lists the apps that are stopped"
        if click.get_current_context().params.get("node"):
            yield "--node takes a node's whole ID, as `hivemind node ls` shows it"


@container.command("ls")
@click.option("--app", help="Only containers of this app.", shell_complete=make_resource_name_completer("app"))
@click.option("--node", help="Only containers on this node.", shell_complete=make_resource_name_completer("node"))
@click.option("--status", help="Only containers with this status, such as running.")
@as_list_command(_COLUMNS, readable=with_formatted_ports, notes=_list_table_footnotes)
def ls(session: Session, app: str | None, node: str | None, status: str | None) -> Sequence[Row]:
    """List containers.

    Without --all or a filter, only the newest finished container of each job is shown.
    """
    rows = fetch_all_rows(session, "/containers", "containers", app=app, node=node, status=status)
    flags = click.get_current_context().params
    is_narrowed = app or status or flags["filters"] or flags["field_selector"] or flags["selectors"]
    if session.output == "table" and not (flags["all"] or flags["quiet"] or flags["template"] or is_narrowed):
        rows = _omit_earlier_job_attempts(session, rows)
    if flags["selectors"] or flags["show_labels"] or any(text.startswith("label") for text in flags["filters"]):
        # Containers have the labels of their apps.
        labels = {
            (each["namespace"], each["name"]): each.get("labels") or {}
            for each in fetch_all_rows(session, "/apps", "apps")
        }
        return [{**row, "labels": labels.get((row["namespace"], row["app"]), {})} for row in rows]
    return rows


def _omit_earlier_job_attempts(session: Session, rows: list[Row]) -> list[Row]:
    """Return `rows` with only the newest finished container of each job."""
    finished: dict[tuple[str | None, str], list[Row]] = {}
    for row in rows:
        if row.get("revision") is None and row["status"] in _FINISHED:
            finished.setdefault((row.get("namespace"), row["app"]), []).append(row)
    if all(len(each) == 1 for each in finished.values()):
        return rows
    try:
        jobs = {(job.get("namespace"), job["name"]) for job in fetch_all_rows(session, "/jobs", "jobs")}
    except ApiError as error:
        if error.status != 403:
            raise
        return rows
    by_age = (sorted(finished[key], key=lambda row: row["created_at"]) for key in finished.keys() & jobs)
    earlier = {row["id"] for attempts in by_age for row in attempts[:-1]}
    return [row for row in rows if row["id"] not in earlier]


add_request(container, "info", "GET", "/containers/{container_id}", "Show a container.")


@container.command()
@click.argument("container_id", **MULTIPLE_NAMES)
@add_log_options
def logs(session: Session, container_id: Sequence[str], **options: Any) -> None:
    """Show container logs. With several containers, each line is prefixed with the name."""
    print_merged_logs(session, [LogSource(("containers", each), each) for each in container_id], **options)


@container.command()
@click.argument("container_id")
@container_option
@pass_session
def stats(session: Session, container_id: str, container: str | None) -> None:
    """Show a container's resource usage, in percent of one core and in bytes."""
    path = f"/containers/{path_part(container_id)}/stats"
    print_in_output_format(session.output, session.ask(lambda client: client.get(path, container=container)))


@container.command()
@click.argument("container_id")
@container_option
@pass_session
def health(session: Session, container_id: str, container: str | None) -> None:
    """Show a container's latest health check results."""
    path = f"/health/container/{path_part(container_id)}"
    print_in_output_format(session.output, session.ask(lambda client: client.get(path, container=container)))
