"""The ``hivemind database`` commands, which inspect, restore and upgrade managed PostgreSQL databases."""

from datetime import UTC, datetime
from typing import Any

import click
from msgspec.structs import replace

from hivemind.cli.commands.databases.added_databases import add, fetch_database_login, password, rm, show_database_login
from hivemind.cli.commands.volumes.requests import post_with_long_timeout
from hivemind.cli.connection.namespace_guard import run_with_namespace_guard
from hivemind.cli.connection.session import Session, pass_session, pass_session_with_name_output
from hivemind.cli.templates.data_loss import add_yes_option, confirm_data_loss, confirm_if_interactive, may_ask
from hivemind.cli.templates.list_view import Row
from hivemind.cli.templates.request_commands import add_list_command
from hivemind.cli.waits.waiting_operations import run_request_showing_blockers
from hivemind.client import ApiError
from hivemind.client.address import path_part
from hivemind.terminal.human_formats import format_size
from hivemind.terminal.notes_and_exit_codes import ExitCode, exit_with_note_on_ctrl_c, print_note, warn
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
from hivemind.terminal.table import escape_control_characters
lazy from hivemind.client import Client
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.progress.app_progress import wait_for_replicas
lazy from hivemind.progress.polling import poll_until

_COLUMNS = {
    "NAME": "name",
    "VERSION": "version",
    "PROTECTION": "protection",
    "NODE": "node_id",
    "CONFIRMED BY": "confirmed_by",
    "LAG": "lag",
    "ARCHIVE": "archive",
}
_START_TIMEOUT_S = 900.0
"""How long the commands wait for a database server to start. A restored server may have WAL to replay."""
_FIRST_START_TIMEOUT_S = 60.0
_STAGES = {
    "checking": "rehearsing the upgrade on a snapshot",
    "converting": "stopped; converting the data",
    "starting": "starting the new version",
}


@click.group()
def database() -> None:
    """Add databases to stacks, and manage PostgreSQL: see `hivemind help postgres`."""


database.add_command(add)
database.add_command(password)
database.add_command(rm)


def _format_database_row(row: Row) -> Row:
    lag = None if row["lag_bytes"] is None else format_size(row["lag_bytes"])
    return {**row, "lag": lag, "archive": list(dict.fromkeys(each["state"] for each in row["archives"]))}


add_list_command(database, "/databases", "databases", _COLUMNS, "List databases.", row=_format_database_row)


@database.command()
@click.argument("name")
@click.option("--show-url", is_flag=True, help="Reveal an added database's URL and password. This is audited.")
@pass_session_with_name_output
def info(session: Session, name: str, show_url: bool) -> None:
    """Show how to connect to a database, and its replication, archives and recovery window."""
    login = fetch_database_login(session, name, show_url=show_url)
    if login is not None and login["engine"] != "postgres":
        show_database_login(session, login)
        return

    async def read(client: AsyncRequests) -> Row:
        row: Row = await client.get(f"/databases/{path_part(name)}")
        found: Row = {"ranges": [], "problems": []}
        if row["archives"]:
            try:
                path, params = f"/databases/{path_part(name)}/restore-ranges", {"namespace": row["namespace"]}
                # Use a long timeout, because a node may have to list the whole backup target.
                found = (await client.request("GET", path, params=params, timeout_s=_START_TIMEOUT_S)).data
            except ApiError as error:
                # Still show the other details, which matter most while the database's node is unreachable.
                found["problems"] = [error.message]
        return {**row, "ranges": found["ranges"], "problems": found["problems"]}

    try:
        row = session.ask(read)
    except ApiError as error:
        # A PostgreSQL from `database add` may have `database: off`, and reading its replication status needs a separate
        # permission.
        if login is None or error.status not in (403, 404):
            raise
        show_database_login(session, login)
        return
    if session.output != "table":
        print_in_output_format(session.output, row | (login or {}))
        return
    problems = row.pop("problems")
    row["ranges"] = [
        {
            "from": _format_timestamp(each["first"]),
            "to": _format_timestamp(each["last"]),
            "schedule": each["schedule"],
            "data": ("present" if each["is_present"] else "earlier") + ", latest" * each.get("is_latest", False),
            "history": each.get("history"),
            "cluster": each.get("cluster_id"),
            "node": each.get("node_id"),
            "size": each.get("size_bytes") and format_size(each["size_bytes"]),
        }
        for each in row["ranges"]
    ]
    if row["volume"] is not None and not row["archives"]:
        row["archives"] = _explain_missing_wal_archive(session, row)
    show_database_login(session, row | (login or {}))
    for problem in problems:
        warn(f"the recovery window may be incomplete: {escape_control_characters(problem)}")


def _explain_missing_wal_archive(session: Session, database: Row) -> str:
    """Return the message that says what the database needs for WAL archiving.

    The message mentions the storage pool only if the database's volume is not in the pool.
    """
    name, namespace = database["volume"], database["namespace"]
    try:
        volume = session.ask(lambda client: client.get(f"/volumes/{path_part(name)}", namespace=namespace))
    except ApiError as error:
        if error.status not in (403, 404):
            raise
        volume = {}
    pool = f", and volume {name} in the storage pool" if volume.get("in_pool") is False else ""
    return f"none: they need backups of the stack (`hivemind backup init`){pool}"


def _format_timestamp(text: str) -> str:
    """Format an API timestamp to the second, in the form that --to accepts."""
    return f"{datetime.fromisoformat(text).astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}"


def _parse_restore_time(context: click.Context, parameter: click.Parameter, text: str) -> datetime | None:
    """Parse --to into a UTC time, or None for `latest`. A time without a zone is in this machine's time zone."""
    if text == "latest":
        return None
    try:
        return datetime.fromisoformat(text.strip().replace(" UTC", "Z")).astimezone(UTC)
    except ValueError, OverflowError, OSError:
        example = '"2026-03-01 14:02" or 2026-03-01T13:02:30Z'
        raise click.BadParameter(f"expected latest, or a time such as {example}, got {text!r:.80}") from None


def _find_database_to_change(session: Session, name: str) -> tuple[Session, Row]:
    """Look up the database that the user wants to change. Return a session for its namespace, and its row."""
    path = f"/databases/{path_part(name)}"
    row = session.ask(lambda client: run_with_namespace_guard(client, path, lambda: client.get(path)))
    return replace(session, namespace=row["namespace"]), row


def _fetch_app(session: Session, name: str) -> Row:
    app: Row = session.ask(lambda client: client.get(f"/apps/{path_part(name)}"))
    return app


def _wait_for_database_start(session: Session, name: str) -> None:
    wait_for_replicas(session, name, _START_TIMEOUT_S)


async def _wait_for_database_init(client: Client, name: str) -> None:
    """Wait until the database server has reported its volume. A deploy returns before `initdb` finishes."""

    async def look() -> bool:
        return (await client.get(f"/databases/{path_part(name)}"))["volume"] is not None

    # After a timeout, continue anyway: the API then rejects the restore with the reason.
    await poll_until(look, _FIRST_START_TIMEOUT_S)


def _await_restart_with_new_data(session: Session, before: Row, answer: Row) -> None:
    """Wait for the database to restart with its replaced data, and print `answer`.

    Also print which lines the user must update in the app's spec file. `before` is the app as it was before the
    replacement.
    """
    after = _fetch_app(session, before["name"])
    lines = [] if after["image"] == before["image"] else [f"image: {after['image']}"]
    paths = {(mount["name"], mount["mount_path"]) for mount in before["volumes"]}
    lines += [
        f"volumes: {mount['name']}:{mount['mount_path']}"
        for mount in after["volumes"]
        if (mount["name"], mount["mount_path"]) not in paths
    ]
    try:
        _wait_for_database_start(session, before["name"])
        print_in_output_format(session.output, answer)
    finally:
        # Print this even if the app does not start, because its spec has changed.
        if lines:
            print_note(f"If a file describes {before['name']}, change these lines in it before the next deploy:")
            click.echo("\n".join(f"  {escape_control_characters(line)}" for line in lines), err=True)


@database.command()
@click.argument("name")
@click.option(
    "--to",
    required=True,
    callback=_parse_restore_time,
    metavar="TIME",
    help='latest, or a time such as "2026-03-01 14:02", local unless it ends in Z or an offset.',
)
@click.option(
    "--history", metavar="ID", help="History from `database info` (default: the one with the newest real data)."
)
@click.option("--node", help="Node for the data if the database's node is lost (default: any).")
@click.option("--replace", "replaces", is_flag=True, help="Restore into the live database, which restarts.")
@click.option("--name", "new_name", help="Name of the new app and its volume (default: NAME-restored).")
@click.option("--schedule", help="Backup schedule to read from (default: any that covers the time).")
@click.option("--dry-run", is_flag=True, help="Only check that the time can be restored.")
@add_yes_option
@pass_session
def restore(
    session: Session,
    name: str,
    to: datetime | None,
    history: str | None,
    node: str | None,
    replaces: bool,
    new_name: str | None,
    schedule: str | None,
    dry_run: bool,
    yes: bool,
) -> None:
    """Restore a database to a point in time (PITR).

    By default, the data goes to a new app without a network, and the live database is untouched. `database undo`
    reverts --replace. After losing a node or cluster, `--to latest --replace` recovers all archived commits.
    """
    if replaces and new_name is not None:
        raise click.UsageError("expected --replace or --name, not both: the database keeps its name")
    schedule = schedule and session.prefix_with_namespace(schedule)
    session, row = _find_database_to_change(session, name)
    if row["volume"] is None and row["protection"] != "stopped":
        print_note(f"Waiting for the first start of {row['name']}.")
        session.run(lambda client: _wait_for_database_init(client, row["name"]))
    path = f"/databases/{path_part(row['name'])}/restore"
    body = {
        "to": "latest" if to is None else to.isoformat(),
        "replace": replaces,
        "new_name": new_name,
        "schedule": schedule,
    }
    # Send these fields only if set, because older servers reject them.
    body |= {key: value for key, value in (("history", history), ("node", node)) if value is not None}
    if to is not None:
        print_note(f"The time is {to.replace(tzinfo=None).isoformat(' ')} UTC.")
    if dry_run or replaces:
        plan = extract_and_print_warnings(
            session.output, session.ask(lambda client: post_with_long_timeout(client, path, {**body, "dry_run": True}))
        )
        if dry_run:
            print_in_output_format(session.output, plan)
            return
        if plan.get("history"):
            # Pin the WAL history (the line of archived data) that the user approves, because the default could change
            # during the prompt.
            body["history"] = plan["history"]
        print_note(escape_control_characters(plan["message"]))
        confirm_if_interactive("Replace the data?", yes=yes)
    before = _fetch_app(session, row["name"]) if replaces else None
    answer = extract_and_print_warnings(
        session.output,
        run_request_showing_blockers(session, row["name"], lambda client: post_with_long_timeout(client, path, body)),
    )
    if before is not None:
        _await_restart_with_new_data(session, before, answer)
    else:
        _wait_for_database_start(session, answer["name"])
        print_in_output_format(session.output, answer)


@database.command()
@click.argument("name")
@click.option("--image", help="Image of the new major version, such as postgres:18.")
@click.option("--check", is_flag=True, help="Only rehearse the upgrade, and list what it drops. The app keeps running.")
@click.option("--cancel", is_flag=True, help="Cancel the upgrade in progress. The data is unchanged.")
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the upgrade to finish.")
@add_yes_option
@pass_session
def upgrade(session: Session, name: str, image: str | None, check: bool, cancel: bool, detach: bool, yes: bool) -> None:
    """Upgrade a database to a new major version.

    A check first lists what the upgrade drops. The app is then stopped while its data is dumped and reloaded. If the
    new version does not start, the upgrade is rolled back. `database undo` reverts it later.
    """
    if cancel and (image is not None or check):
        raise click.UsageError("--cancel: expected neither --image nor --check with it")
    if not cancel and image is None:
        raise click.UsageError("--image is required, such as --image postgres:18")
    session, row = _find_database_to_change(session, name)
    name, path = row["name"], f"/databases/{path_part(row['name'])}/upgrade"
    if cancel:
        print_in_output_format(session.output, session.ask(lambda client: client.delete(path)))
        return
    warned: set[str] = set()

    def begin(*, is_trial: bool) -> Row:
        begun = session.ask(lambda client: client.post(path, {"image": image, "check": is_trial}))
        return extract_and_print_warnings(session.output, begun)

    if not check and may_ask(yes=yes):
        trial = _wait_for_upgrade(session, row, begin(is_trial=True)["id"], "check", warned)
        print_note(f"{escape_control_characters(trial['message'])}.")
        confirm_if_interactive(
            f"Stop {name} and upgrade it to {image}{', despite these warnings' if warned else ''}?", yes=yes
        )
    before = _fetch_app(session, name)
    begun, argument = begin(is_trial=check), session.format_name_for_command(name)
    if detach:
        print_in_output_format(session.output, begun)
        print_note(f"`hivemind database info {argument}` shows the progress, and what the upgrade drops.")
        if not check:
            print_note(
                f"If a file describes {name}, give it the image and the mount path that"
                f" `hivemind app export {argument}` shows after the upgrade."
            )
        return
    answer = _wait_for_upgrade(session, row, begun["id"], "check" if check else "upgrade", warned)
    if check:
        print_in_output_format(session.output, answer)
    else:
        _await_restart_with_new_data(session, before, answer)


def _wait_for_upgrade(session: Session, row: Row, upgrade_id: str, what: str, warned: set[str]) -> Row:
    """Wait for an upgrade or its check, and return the result. Exits if it fails.

    `warned` collects the warnings that were already printed.
    """
    name, argument = row["name"], session.format_name_for_command(row["name"])
    with exit_with_note_on_ctrl_c(
        f"The {what} continues: `hivemind database info {argument}` shows it, and `hivemind database upgrade"
        f" {argument} --cancel` cancels it"
    ):
        result = session.run(lambda client: _follow_upgrade(client, name, upgrade_id, warned))
    answer = {"name": name, "namespace": row["namespace"], **result}
    if session.output == "table":
        answer = {key: answer[key] for key in ("name", "image", "stage", "message")}
    if result["stage"] == "failed":
        if session.output != "table":
            print_in_output_format(session.output, answer)
        click.echo(
            f"hivemind: the {what} of {name} has failed: {escape_control_characters(result['message'])}", err=True
        )
        raise SystemExit(ExitCode.GENERAL)
    return answer


async def _follow_upgrade(client: Client, name: str, upgrade_id: str, warned: set[str]) -> Row:
    """Print each stage and warning of an upgrade, and return its final state.

    Raises click.ClickException if another upgrade has replaced it.
    """
    seen: Row = {}

    async def look() -> bool:
        nonlocal seen
        found = (await client.get(f"/databases/{path_part(name)}"))["upgrade"]
        if found is None or found["id"] != upgrade_id:
            if seen:
                raise click.ClickException(
                    f"another upgrade of {name} has started, so the result of this one is no longer available"
                )
            return False  # This node has not applied the start of the upgrade yet.
        for text in found.get("warnings", ()):
            if text not in warned:
                warned.add(text)
                warn(escape_control_characters(text))
        if found["finished_at"] is None and found["message"] and found["message"] != seen.get("message"):
            print_note(escape_control_characters(f"{name}: {found['message']}"))
        if found["stage"] != seen.get("stage") and found["stage"] in _STAGES:
            print_note(f"{name}: {_STAGES[found['stage']]}")
        seen = found
        return found["finished_at"] is not None

    await poll_until(look)
    return seen


@database.command()
@click.argument("name")
@add_yes_option
@pass_session
def undo(session: Session, name: str, yes: bool) -> None:
    """Revert the last upgrade or `restore --replace`.

    The database restarts with its previous data and image. The current data is kept, so a second undo returns to it.
    """
    session, row = _find_database_to_change(session, name)
    if (volume := row["volume"]) is None:
        raise click.ClickException(f"database {row['name']!r} has not run yet, so there is nothing to undo")

    async def send(client: AsyncRequests) -> Any:
        preview = await confirm_data_loss(client, volume, "Revert to it?", yes=yes, by="undo")
        return await post_with_long_timeout(
            client, f"/volumes/{path_part(volume)}/undo", {"kept_copy": preview.get("source")}
        )

    before = _fetch_app(session, row["name"])
    _await_restart_with_new_data(session, before, run_request_showing_blockers(session, volume, send))
