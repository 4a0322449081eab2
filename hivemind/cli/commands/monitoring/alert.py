"""The ``hivemind alert`` commands, which list, acknowledge and silence alerts, and test receivers."""

import time
from collections.abc import Mapping
from typing import Any

import click

from consensus.encoding.timestamp import format_utc
from consensus.model.namespace import make_valid_name
from consensus.model.sizes_and_durations import duration_s
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.request_commands import add_request
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.progress.diagnosis import describe_alert_with_advice
from hivemind.progress.root_cause import describe_alert_group, group_alerts_by_root_cause
from hivemind.terminal.notes_and_exit_codes import ExitCode
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.client import ApiError
lazy from hivemind.client._async.requests import AsyncRequests

_COLUMNS = {
    "ID": "id",
    "SEVERITY": "severity",
    "RESOURCE": "resource",
    "SINCE": "created_at",
    "ACKNOWLEDGED BY": "acknowledged_by",
    "TITLE": "title",
    "MESSAGE": "message",
}


@click.group()
def alert() -> None:
    """Manage alerts."""


def _add_advice_to_message(row: Row) -> Row:
    return {**row, "message": describe_alert_with_advice(row)}


def _format_alert_row(row: Row) -> Row:
    return {**row, "message": row.get("grouped_message") or describe_alert_with_advice(row)}


@alert.command("ls")
@as_list_command(_COLUMNS, readable=_format_alert_row, qualified=True)
def ls(session: Session) -> list[Row]:
    """List active alerts, newest first."""
    alerts, params = fetch_all_rows(session, "/alerts", "alerts"), click.get_current_context().params
    # Group alerts only in the default table. Scripts need each alert's own message, and filtering or sorting could
    # split a group.
    if session.output != "table" or any(params[name] for name in ("quiet", "template", "filters", "sort_by")):
        return list(alerts)
    rows: list[Row] = []
    for first, *others in group_alerts_by_root_cause(alerts):
        rows.append({**first, "grouped_message": describe_alert_group([first, *others]) if others else ""})
        rows += ({**each, "grouped_message": f"same cause as {first['id']}"} for each in others)
    return rows


add_request(alert, "info", "GET", "/alerts/{alert_id}", "Show an alert.", readable=_add_advice_to_message)
add_request(alert, "ack", "POST", "/alerts/{alert_id}/acknowledge", "Acknowledge an alert.")


def _parse_silence_end(_context: click.Context, _parameter: click.Parameter, value: str) -> str:
    try:
        return format_utc(round(time.time() + duration_s(value)))
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


@alert.command("silence")
@click.argument("alert_id")
@click.option(
    "--for", "until", default="1h", show_default=True, callback=_parse_silence_end, help="Duration, such as 30m or 2h."
)
@click.option("--reason", default="", help="Reason for the silence.")
@pass_session
def silence(session: Session, alert_id: str, until: str, reason: str) -> None:
    """Silence an alert: send no notifications for some time."""
    found = session.ask(lambda client: client.get(f"/alerts/{path_part(alert_id)}"))
    name = make_valid_name(found["id"])
    body = {
        "name": name,
        "kind": found["kind"],
        "subject": found["subject"],
        "until": until,
        "reason": reason,
    }
    print_in_output_format(session.output, session.ask(lambda client: _create_or_update_silence(client, name, body)))


async def _create_or_update_silence(client: AsyncRequests, name: str, body: Mapping[str, Any]) -> Any:
    try:
        return await client.post("/silences", body)
    except ApiError as error:
        if error.status != 409:
            raise
        return await client.put(f"/silences/{path_part(name)}", body)


@alert.command("test")
@click.argument("receiver")
@pass_session
def test(session: Session, receiver: str) -> None:
    """Send a test notification to an alert receiver, and show whether it was accepted."""
    answer = session.ask(lambda client: client.post(f"/alert-receivers/{path_part(receiver)}/test"))
    print_in_output_format(session.output, answer)
    if not answer["taken"]:
        raise SystemExit(ExitCode.GENERAL)
