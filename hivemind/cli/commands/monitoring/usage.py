"""The ``hivemind usage`` command, which shows CPU, memory and network usage over the last hours."""

import math
import time
from typing import Any

import click

from hivemind.cli.connection.session import Session
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.logs import parse_time_option
from hivemind.terminal.human_formats import format_size
from hivemind.terminal.notes_and_exit_codes import print_note

_COLUMNS = {
    "NAME": "name",
    "CPU": "cpu_now",
    "PEAK": "cpu_peak",
    "CPU OVER TIME": "graph",
    "MEMORY": "memory_now",
    "MEMORY PEAK": "memory_peak",
    "IN/S": "received",
    "OUT/S": "sent",
    "CONNECTIONS/S": "accepted",
    "REQUESTS/S": "answered",
    "ERRORS/S": "failed",
    "RESPONSE": "response",
    "NODE": "node_id",
}
_WIDTH = 30
_BARS = "▁▂▃▄▅▆▇█"
_MIN_STEP_S = 15


@click.command(short_help="Show recent CPU, memory and network usage.")
@click.argument("app", required=False)
@click.option(
    "--by",
    type=click.Choice(["node", "app", "container"]),
    help="Group the rows by this (default: node; with -n, app).",
)
@click.option("--node", help="Only usage on this node.")
@click.option("--since", default="1h", callback=parse_time_option, help="Start time, at most 6h ago (default: 1h).")
@as_list_command(_COLUMNS, readable=lambda row: _format_usage_row(row))
def usage(session: Session, app: str | None, by: str | None, node: str | None, since: str) -> list[Row]:
    """Show recent CPU, memory and network usage of all nodes, a namespace's apps, or an app's containers.

    Requests are those to app domains; `--by app` breaks them down. CPU is in cores. The nodes record this history;
    `hivemind top` shows current container usage.
    """
    if by == "node":
        session.warn_of_ignored_namespace("a node's usage includes all namespaces")
    elif by is None and app is None and session.namespace_by_flag:
        by = "app"
    step_s = _MIN_STEP_S
    if since.replace(".", "", 1).isdecimal():
        step_s = max(step_s, math.ceil((time.time() - float(since)) / _WIDTH))
    answer = session.ask(
        lambda client: client.get("/history", by=by, app=app, node=node, since=since, step=f"{step_s}s")
    )
    for problem in answer["problems"]:
        print_note(f"The usage data of {problem['node_id']} is missing: {problem['message']}")
    return list(answer["series"])


def _format_usage_row(row: dict[str, Any]) -> dict[str, Any]:
    cpu, memory = _drop_none_values(row["cpu"]), _drop_none_values(row["memory"])
    return {
        **row,
        "cpu_now": f"{cpu[-1]:.2f}" if cpu else None,
        "cpu_peak": f"{max(cpu):.2f}" if cpu else None,
        "graph": draw_sparkline(row["cpu"]),
        "memory_now": _format_peak_size(memory[-1:]),
        "memory_peak": _format_peak_size(memory),
        "received": _format_peak_size(_drop_none_values(row["network_rx"])[-1:]),
        "sent": _format_peak_size(_drop_none_values(row["network_tx"])[-1:]),
        "accepted": _format_latest_value(row["connections"]),
        "answered": _format_latest_value(row["requests"]),
        "failed": _format_latest_value(row["errors"]),
        "response": f"{times[-1] * 1000:.0f}ms" if (times := _drop_none_values(row["response_time"])) else None,
    }


def _format_latest_value(values: list[float | None]) -> str | None:
    """Format the latest known value, or return None if there is none."""
    known = _drop_none_values(values)
    return f"{known[-1]:.1f}" if known else None


def _drop_none_values(values: list[float | None]) -> list[float]:
    return [value for value in values if value is not None]


def _format_peak_size(values: list[float]) -> str | None:
    """Format the largest value as a size with a unit, or return None if there are no values."""
    return format_size(max(values)) if values else None


def draw_sparkline(values: list[float | None]) -> str:
    """Return a sparkline of `values`, scaled to the highest. Missing values are shown as dots."""
    highest = max(_drop_none_values(values), default=0.0)
    if highest <= 0:
        return "".join("·" if value is None else _BARS[0] for value in values)
    return "".join("·" if value is None else _BARS[round(value / highest * (len(_BARS) - 1))] for value in values)
