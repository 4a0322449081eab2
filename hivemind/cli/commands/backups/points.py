"""The ``hivemind backup run``, ``ls``, ``rm``, ``pin`` and ``unpin`` commands, for recovery points."""

from collections.abc import Mapping, Sequence
from typing import Any

import click

from hivemind.cli.commands.backups.status import CHECK_COLUMNS, describe_unprotected_data, flatten_repository_check
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.data_loss import add_yes_option, confirm_if_interactive
from hivemind.client.address import path_part
from hivemind.terminal.notes_and_exit_codes import warn
from hivemind.terminal.printing import print_in_output_format
lazy from consensus.model.sizes_and_durations import format_size
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.progress.backup_progress import wait_for_backups

_SIZES = {"CONSISTENCY": "consistency", "SIZE": "size", "ADDED": "added"}
_RESULTS = {"STACK": "stack", "STATUS": "status", "POINT": "point", **_SIZES}
_POINTS = {"STACK": "stack", "POINT": "id", "CREATED": "created_at", "COMPLETE": "complete", **_SIZES, **CHECK_COLUMNS}


def _show_rows_with_sizes(session: Session, rows: Sequence[Mapping[str, Any]], columns: dict[str, str]) -> None:
    if session.output == "table":
        rows = [{**row, "size": format_size(row["bytes"]), "added": format_size(row["added_bytes"])} for row in rows]
    print_in_output_format(session.output, rows, columns)


@click.command()
@click.argument("stack", nargs=-1)
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the backups.")
@pass_session
def run(session: Session, stack: Sequence[str], detach: bool) -> None:
    """Back up stacks now (default: all), and wait. Exits 1 if a backup fails."""
    names = list(stack) or ([session.namespace] if session.namespace else [])
    requested = session.ask(lambda client: client.post("/backups/run", {"stacks": names}))
    if detach:
        print_in_output_format(session.output, requested)
        return
    results, errors = session.run(lambda client: wait_for_backups(client, requested["numbers"], requested["state"]))
    _show_rows_with_sizes(session, results, _RESULTS)
    for result in results:
        if result["status"] != "failed" and result["message"]:
            warn(f"{result['stack']}: {result['message']}")
        for gap in describe_unprotected_data(result["stack"], result.get("uncovered", ())):
            warn(gap)
    if errors:
        raise click.ClickException("\n".join(errors))


@click.command("ls")
@click.argument("stack", required=False)
@pass_session
def list_points(session: Session, stack: str | None) -> None:
    """List recovery points, newest first, including those of deleted stacks."""

    async def fetch(client: AsyncRequests) -> tuple[list[Any], list[str]]:
        points, warnings, offset = [], [], 0
        while offset is not None:
            page = await client.get("/backups/points", stack=stack or session.namespace, limit=1000, offset=offset)
            points += page["points"]
            warnings, offset = page.get("warnings", []), page["pagination"]["next_offset"]
        return points, warnings

    points, warnings = session.ask(fetch)
    if session.output == "table":
        points = list(map(flatten_repository_check, points))
        warnings += (f"{each['stack']} {each['id']}: {text}" for each in points for text in each["problems"])
    has_several = len({each["cluster_id"] for each in points}) > 1
    columns = _POINTS | ({"PINNED": "pinned"} if any(each.get("pinned") for each in points) else {})
    if len({(each["stack"], each.get("ownership")) for each in points}) > len({each["stack"] for each in points}):
        columns |= {"OWNERSHIP": "ownership"}
    _show_rows_with_sizes(session, points, columns | ({"CLUSTER": "cluster_id"} if has_several else {}))
    for warning in warnings:
        warn(warning)


@click.command("rm")
@click.argument("stack")
@click.argument("point", nargs=-1, required=True)
@add_yes_option
@pass_session
def remove_points(session: Session, stack: str, point: Sequence[str], yes: bool) -> None:
    """Permanently delete recovery points of STACK."""
    confirm_if_interactive(f"Delete {', '.join(point)} of stack {stack}? This cannot be undone.", yes=yes)

    async def work(client: AsyncRequests) -> None:
        for each in point:
            print_in_output_format(session.output, await client.delete(_make_recovery_point_api_path(stack, each)))

    session.ask(work)


@click.command()
@click.argument("stack")
@click.argument("point")
@pass_session
def pin(session: Session, stack: str, point: str) -> None:
    """Keep a recovery point of STACK until it is unpinned."""
    print_in_output_format(
        session.output, session.ask(lambda client: client.post(f"{_make_recovery_point_api_path(stack, point)}/pin"))
    )


@click.command()
@click.argument("stack")
@click.argument("point")
@pass_session
def unpin(session: Session, stack: str, point: str) -> None:
    """Let a pinned recovery point of STACK expire again."""
    print_in_output_format(
        session.output, session.ask(lambda client: client.post(f"{_make_recovery_point_api_path(stack, point)}/unpin"))
    )


def _make_recovery_point_api_path(stack: str, point: str) -> str:
    return f"/backups/stacks/{path_part(stack)}/points/{path_part(point)}"
