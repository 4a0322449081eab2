"""The ``hivemind volume backup-schedule`` commands, which manage scheduled volume backups and restore them."""

from functools import partial
from pathlib import Path
from typing import Any

import click

from hivemind.cli.commands.volumes.requests import post_with_long_timeout
from hivemind.cli.connection.namespace_guard import run_with_namespace_guard
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.backup_options import S3_SECRET_OPTION, S3_SERVICE_OPTIONS
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.inputs.secret_options import secret_file_option
from hivemind.cli.inputs.spec_file import BODY_FILE, read_body
from hivemind.cli.specs.app_spec import merge_into_field, pick_given_options
from hivemind.cli.templates.data_loss import add_yes_option, confirm_data_loss, may_ask
from hivemind.cli.templates.request_commands import add_list_command, add_request
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.system.secret_files import read_secret_file
from hivemind.terminal.notes_and_exit_codes import warn
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
lazy from hivemind.cli.commands.volumes.files import download_backup
lazy from hivemind.client import ApiError
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.progress.polling import poll_until
lazy from runtime.volumes.backups.dump_format import verify_dump_and_get_size
lazy from runtime.volumes.backups.naming_and_retention import parse_backup_name

_COLUMNS = {
    "NAME": "name",
    "VOLUME": "volume",
    "SCHEDULE": "schedule",
    "CONTENTS": "contents",
    "TARGET": "target",
    "STATUS": "status",
    "LAST SUCCESS": "last_success_at",
    "NEXT": "next_backup_at",
    "ERROR": "last_error",
    "VERIFIED": "verification",
}
_DIRECT_FIELDS = (
    "volume",
    "schedule",
    "time_zone",
    "compression",
    "timeout",
    "suspended",
    "verify_schedule",
    "incremental",
)
_S3_FIELDS = ("bucket", "prefix", "endpoint", "region", "addressing_style", "access_key_id")


@click.group("backup-schedule")
def backup_schedule() -> None:
    """Manage scheduled volume backups."""


_TARGET_OPTIONS = (
    *S3_SERVICE_OPTIONS,
    click.option("--s3-access-key-id", help="Access key ID (default: from the node's environment or role)."),
    S3_SECRET_OPTION,
    secret_file_option(
        "--passphrase-file",
        "passphrase",
        partial(read_secret_file, may_be_empty=True),
        help="Encrypt backups with the passphrase in this file.",
    ),
)
_OPTIONS = (
    click.option("--file", "-f", type=BODY_FILE, help="YAML or JSON file with the body of POST /backup-schedules."),
    click.option("--volume", help="Local volume to back up."),
    click.option("--schedule", help='Cron expression, such as "0 3 * * *" or @daily.'),
    click.option("--time-zone", help="Time zone of the schedule, such as Europe/Berlin (default: UTC)."),
    click.option(
        "--dump",
        type=click.Choice(["postgres", "mysql", "redis"]),
        help="Back up a dump of this database instead of the files; mysql also covers MariaDB, and redis Valkey.",
    ),
    click.option("--dump-command", help="Back up the output of this shell command, run in the app's container."),
    click.option("--restore-command", help="Shell command that restores the output of --dump-command from its input."),
    click.option("--app", help="App that makes the dumps (default: the only one that mounts the volume)."),
    click.option("--directory", help="Store backups in this existing directory on the volume's node."),
    click.option("--s3-bucket", help="Store backups in this S3 bucket."),
    click.option("--s3-prefix", help="Prefix of the object names."),
    *_TARGET_OPTIONS,
    click.option("--keep-count", type=click.IntRange(min=1), help="Number of backups to keep."),
    click.option("--keep-age", help="Delete backups older than this, such as 30d; the newest three are kept."),
    click.option(
        "--incremental/--no-incremental",
        default=None,
        help="Store only blocks that changed since the previous backup (default: full archives).",
    ),
    click.option("--compression", type=click.Choice(["zstd", "gzip"]), help="Compression of the backups."),
    click.option("--timeout", help="Time limit for a backup (default: 12h)."),
    click.option("--verify-schedule", help="Cron expression for verifying the newest backup, such as @weekly."),
)


_add_schedule_options = combine_options(_OPTIONS)
add_target_options = combine_options(_TARGET_OPTIONS)


def _apply_schedule_flags(body: dict[str, Any], options: dict[str, Any]) -> dict[str, Any]:
    """Apply the flags to `body`, and return it. Raises click.UsageError for mutually exclusive flags."""
    body |= pick_given_options(options, _DIRECT_FIELDS)
    merge_into_field(body, "keep", pick_given_options(options, ("count", "age"), prefix="keep_"))
    _apply_dump_flags(body, options)
    return apply_backup_target_flags(body, options)


def apply_backup_target_flags(body: dict[str, Any], options: dict[str, Any]) -> dict[str, Any]:
    """Apply the flags for the target and the passphrase to `body`, and return it. Raises click.UsageError."""
    s3 = pick_given_options(options, _S3_FIELDS, prefix="s3_")
    if options["s3_secret_key"] is not None:
        s3["secret_access_key"] = options["s3_secret_key"]
    if options["directory"] is not None and s3:
        raise click.UsageError("expected --directory or --s3-…, not both")
    if options["directory"] is not None:
        body["target"] = {"type": "directory", "path": options["directory"]}
    elif s3:
        before = body.get("target", {})
        body["target"] = {**(before if before.get("type") == "s3" else {}), **s3, "type": "s3"}
    if options["passphrase"] is not None:
        body["passphrase"] = options["passphrase"]
        if not body["passphrase"]:
            warn("--passphrase-file is empty, so the backups are not encrypted")
    return body


def _apply_dump_flags(body: dict[str, Any], options: dict[str, Any]) -> None:
    """Apply the dump flags to `body`. A preset replaces earlier custom commands, and vice versa."""
    flags = {"app": "app", "preset": "dump", "command": "dump_command", "restore_command": "restore_command"}
    given = {field: options[flag] for field, flag in flags.items() if options[flag] is not None}
    if not given:
        return
    replaced = ("command", "restore_command") if "preset" in given else ("preset",) if "command" in given else ()
    body["dump"] = {field: value for field, value in (body.get("dump") or {}).items() if field not in replaced} | given


@backup_schedule.command()
@click.argument("name")
@_add_schedule_options
@click.option("--suspended", is_flag=True, default=None, help="Start no backups until the schedule is resumed.")
@pass_session
def create(session: Session, name: str, file: Path | None, **options: Any) -> None:
    """Create a backup schedule."""
    body = _apply_schedule_flags({} if file is None else read_body(file), options) | {"name": name}
    for required in ("volume", "schedule", "target"):
        if not body.get(required):
            flag = "--directory or --s3-bucket" if required == "target" else f"--{required}"
            raise click.UsageError(f"{flag} is required (or `{required}` in the file)")
    answer = session.ask(lambda client: client.post("/backup-schedules", body))
    print_in_output_format(session.output, extract_and_print_warnings(session.output, answer))


@backup_schedule.command()
@click.argument("name")
@_add_schedule_options
@click.option("--suspend/--resume", "suspended", default=None, help="Suspend or resume the schedule.")
@click.option("--no-encryption", is_flag=True, help="Stop encrypting new backups.")
@click.option("--no-dump", is_flag=True, help="Back up the volume's files again instead of dumps.")
@click.option("--no-verify", is_flag=True, help="Stop scheduled verification.")
@click.option("--approve", is_flag=True, help="Approve the app's current node access for the dump commands.")
@pass_session
def update(
    session: Session,
    name: str,
    file: Path | None,
    no_encryption: bool,
    no_dump: bool,
    no_verify: bool,
    approve: bool,
    **options: Any,
) -> None:
    """Update a backup schedule.

    Flags change individual settings. --file replaces all settings, except secrets that it omits.
    """

    async def work(client: AsyncRequests) -> Any:
        body = (await client.get(f"/backup-schedules/{path_part(name)}"))["spec"] if file is None else read_body(file)
        changed = _apply_schedule_flags(body, options) | {"name": name} | ({"passphrase": ""} if no_encryption else {})
        changed |= ({"dump": None} if no_dump else {}) | ({"approve": True} if approve else {})
        changed |= {"verify_schedule": None} if no_verify else {}
        return await client.put(f"/backup-schedules/{path_part(name)}", changed)

    print_in_output_format(session.output, extract_and_print_warnings(session.output, session.ask(work)))


add_list_command(
    backup_schedule,
    "/backup-schedules",
    "backup_schedules",
    _COLUMNS,
    "List backup schedules with the status of their last backups.",
)
add_request(backup_schedule, "info", "GET", "/backup-schedules/{name}", "Show a backup schedule and its last backup.")
add_request(
    backup_schedule,
    "delete",
    "DELETE",
    "/backup-schedules/{name}",
    "Delete a backup schedule. Its backups are kept.",
)


@backup_schedule.command()
@click.argument("name")
@click.option("--wait", is_flag=True, help="Wait for the backup, and fail if it fails.")
@pass_session
def run(session: Session, name: str, wait: bool) -> None:
    """Start a backup now."""
    path = f"/backup-schedules/{path_part(name)}"

    async def work(client: AsyncRequests) -> Any:
        started = extract_and_print_warnings(session.output, await _start_backup(client, path))
        return await _wait_for_run_result(client, path, "last", started["number"], "backup") if wait else started

    print_in_output_format(session.output, session.run(work))


async def _start_backup(client: AsyncRequests, path: str) -> Any:
    """Start a backup, waiting first if the schedule's initial backup is still running.

    The initial backup starts automatically, and the conflict with it must not fail a user's script.
    """

    async def is_past_first() -> bool:
        schedule = await client.get(path)
        return schedule["status"] != "running" or schedule["last"] is not None

    try:
        return await client.post(f"{path}/run")
    except ApiError as error:
        if error.status != 409:
            raise
    await poll_until(is_past_first)
    return await client.post(f"{path}/run")


@backup_schedule.command()
@click.argument("name")
@pass_session
def verify(session: Session, name: str) -> None:
    """Verify the newest backup, and fail if it is damaged.

    The volume's node downloads and decrypts all of it, and verifies the checksum. Nothing is restored.
    """
    path = f"/backup-schedules/{path_part(name)}"

    async def work(client: AsyncRequests) -> Any:
        number = (await client.post(f"{path}/verify"))["number"]
        result = await _wait_for_run_result(client, path, "last_verification", number, "verification")
        return {field: value for field, value in result.items() if field != "deleted"}

    print_in_output_format(session.output, session.run(work))


async def _wait_for_run_result(client: AsyncRequests, path: str, field: str, number: int, noun: str) -> dict[str, Any]:
    """Wait until run `number` has ended, and return its result from the schedule's `field`.

    Raises ClickException if the run failed.
    """
    result: dict[str, Any] = {}

    async def look() -> bool:
        nonlocal result
        result = (await client.get(path))[field] or {"number": 0}
        return bool(result["number"] >= number)

    await poll_until(look)
    if result["status"] == "failed":
        raise click.ClickException(f"{noun} {result['number']} failed: {result['message']}")
    return result


@backup_schedule.command()
@click.argument("name")
@click.option("--node", help="Node to search, if the volume's node is gone.")
@pass_session
def backups(session: Session, name: str, node: str | None) -> None:
    """List stored backups, newest first."""
    rows = fetch_all_rows(session, f"/backup-schedules/{path_part(name)}/backups", "backups", node=node)
    print_in_output_format(session.output, rows, {"NAME": "name", "BYTES": "bytes"})


@backup_schedule.command()
@click.argument("name")
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@click.option("--backup", help="Name of the stored backup (default: the newest).")
@click.option("--node", help="Node to read it, if the volume's node is gone.")
@pass_session
def download(session: Session, name: str, file: Path, backup: str | None, node: str | None) -> None:
    """Download a stored backup to FILE, compressed and unencrypted."""
    if backup is None:
        rows = fetch_all_rows(session, f"/backup-schedules/{path_part(name)}/backups", "backups", node=node)
        if not rows:
            raise click.ClickException(f"schedule {name!r} has no backup")
        if doubt := rows[0].get("warning"):
            warn(f"{doubt}; --backup chooses another one")
    chosen: str = rows[0]["name"] if backup is None else backup
    parsed = parse_backup_name(chosen)
    check = verify_dump_and_get_size if parsed is not None and parsed.dump else None
    size = session.run(
        lambda client: download_backup(client.read_stored_backup(name, chosen, node=node), file, None, check)
    )
    click.echo(f"{file}: {size} bytes of {chosen}")


@backup_schedule.command()
@click.argument("name")
@click.argument("backup", required=False)
@click.option(
    "--volume", help="Target volume (default: the schedule's volume). A bare name is in the schedule's namespace."
)
@click.option("--node", help="Node for a volume without data, or whose node is gone.")
@add_yes_option
@pass_session
def restore(session: Session, name: str, backup: str | None, volume: str | None, node: str | None, yes: bool) -> None:
    """Replace the contents of the volume with BACKUP (default: the newest).

    For a file archive, stop the app first. For a dump, the app must be running. `volume undo` reverts the restore.
    """

    async def work(client: AsyncRequests) -> Any:
        target = volume
        if target is None or "/" not in target:
            path = f"/backup-schedules/{path_part(name)}"
            schedule = await run_with_namespace_guard(client, path, lambda: client.get(path))
            target = schedule["volume"] if target is None else target
            target = f"{schedule['namespace']}/{target}" if "namespace" in schedule else target
        body: dict[str, Any] = {"schedule": session.prefix_with_namespace(name), "backup": backup, "node": node}
        preview = await confirm_data_loss(client, target, "Restore it?", yes=yes, first="", **body)
        # Pin the backup that the user approved, because the schedule may have made a newer one during the prompt.
        body["backup"] = backup or preview.get("source")
        if preview.get("is_kept") and may_ask(yes=yes):
            body["require_undo"] = True
        return await post_with_long_timeout(client, f"/volumes/{path_part(target)}/restore", body)

    print_in_output_format(session.output, session.ask(work))
