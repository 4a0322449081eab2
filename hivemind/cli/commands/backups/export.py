"""The ``hivemind backup export`` command, which lists, verifies and extracts backups without a daemon."""

import math
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from hivemind.cli.inputs.backup_options import S3_SCHEME, location_options, parse_backup_location, point_option
from hivemind.cli.inputs.secret_options import secret_file_option
from hivemind.system.secret_files import list_passphrase_candidates
from hivemind.terminal.control_escaping import EscapingByteWriter
from hivemind.terminal.notes_and_exit_codes import ExitCode, print_note, warn
from hivemind.terminal.printing import print_in_output_format
lazy from consensus.encoding.timestamp import format_utc
lazy from consensus.model.recovery_point import parse_selector_cutoff
lazy from hivemind.cli.commands.admin.files import exit_on_file_errors
lazy from hivemind.recovery.export import point_selection
lazy from hivemind.recovery.export.cluster_check import Findings, judge_repository
lazy from hivemind.recovery.export.exportable_point import ExportablePoint, ExportError
lazy from hivemind.recovery.export.output_files import apply_saved_file_metadata, create_new_file_atomically
lazy from hivemind.recovery.export.unlocking import PassphraseCandidates
lazy from hivemind.system.interruptible import run_interruptible
lazy from runtime.backups.repository.errors import SALVAGED
lazy from runtime.stores.location import Location
lazy from runtime.stores.store import StoreError

_COLUMNS = {"NAME": "name", "KIND": "kind", "TIME": "time", "BYTES": "bytes", "ENCRYPTED": "encrypted"}


@click.command()
@click.argument("location")
@click.argument("name", required=False)
@point_option
@click.option(
    "--to", "destination", metavar="PATH", help="Extract to this new directory or file; - is standard output."
)
@click.option("--file", "member", metavar="PATH", help="With --to, extract only this file.")
@click.option("--list", "lists_files", is_flag=True, help="List the files in the recovery point.")
@click.option("--verify", is_flag=True, help="Verify all recovery points, or only NAME and --point.")
@click.option("--salvage", is_flag=True, help="With --to, extract a damaged backup, and list the damaged files.")
@secret_file_option(
    "--passphrase-file", "passphrases", list_passphrase_candidates, help="File with the backup passphrase."
)
@location_options
@click.option("--output", "-o", type=click.Choice(["table", "json", "yaml"]), default="table", show_default=True)
def export(
    location: str,
    name: str | None,
    point: str | None,
    destination: str | None,
    member: str | None,
    lists_files: bool,
    verify: bool,
    salvage: bool,
    passphrases: list[bytes] | None,
    output: str,
    **s3: Any,
) -> None:
    """List, verify or extract the backups in LOCATION, without a daemon.

    LOCATION is a directory, s3://BUCKET/PREFIX, or a backup file. NAME is a stack, or a schedule such as shop/nightly.
    A stack is extracted as a compose project with its data.

    Without --to, --list or --verify, it lists the recovery points.
    """
    if (destination is not None) + lists_files + verify > 1:
        raise click.UsageError("expected at most one of --to, --list and --verify")
    if member is not None and destination is None:
        raise click.UsageError("--file needs --to, which may be - for standard output")
    if salvage and destination is None:
        raise click.UsageError("--salvage needs --to")
    source = _parse_location_or_backup_file(location, s3)

    async def work(passphrase: PassphraseCandidates) -> bool:
        if isinstance(source, Path):
            points, problems = [await point_selection.open_file_as_point(source, passphrase)], list[str]()
        else:
            points, problems = await point_selection.find_points(source, passphrase, name)
        if not points:
            if verify and point is None and not isinstance(source, Path):
                await _judge_location(source, passphrase, name, Findings({}, (), problems), is_empty=True)
            raise ExportError(problems[0] if problems else f"{location} has no backups{f' of {name}' if name else ''}")
        for problem in problems:
            warn(f"not listed: {problem}")
        if destination is None and not lists_files:
            # The list has each stack's default recovery point first.
            for newest in {each.summary.name: each for each in reversed(points)}.values():
                await _warn_of_missing_recovery_points(newest, math.inf)
            shown = point_selection.filter_points(points, point)
            failures = await _show_and_verify_recovery_points(shown, output, verify=verify)
            # A backup that --point selects is complete without the WAL.
            with_wal = (each for each in shown if point is None or each.summary.first_s is not None)
            gaps = dict.fromkeys(gap for each in with_wal for gap in each.wal_gaps)
            for gap in gaps:
                warn(gap.message)
            findings = Findings(failures, gaps, problems)
            if verify and point is None and not isinstance(source, Path):
                return await _judge_location(source, passphrase, name, findings)
            return not verify or findings.is_clean
        chosen = point_selection.choose_single_point(points, point)
        for gap in chosen.wal_gaps:
            if gap.until_s > (chosen.summary.first_s or chosen.summary.at_s):
                warn(gap.message)
        if (limit_s := parse_selector_cutoff(point)) is not None:
            if chosen.describe_alternatives and (alternatives := chosen.describe_alternatives()):
                warn(alternatives)
            await _warn_of_missing_recovery_points(chosen, limit_s)
        if passphrases is not None and not chosen.summary.encrypted:
            warn(f"{chosen.summary.point} is not encrypted, so anybody with access to {location} could have written it")
        chosen.salvages = salvage
        try:
            await (
                chosen.list_files(_print_path)
                if destination is None
                else _extract_recovery_point(chosen, member, destination)
            )
        finally:
            _print_damaged_files(chosen)
        if chosen.damaged_files:
            warn(SALVAGED)
        return True

    with exit_on_file_errors():
        try:
            if not run_interruptible(work, PassphraseCandidates(passphrases or ())):
                sys.exit(ExitCode.GENERAL)
        except ExportError as error:
            raise click.ClickException(str(error)) from error


async def _judge_location(
    location: Location,
    passphrase: PassphraseCandidates,
    name: str | None,
    findings: Findings,
    *,
    is_empty: bool = False,
) -> bool:
    """Print whether the location's repository is complete, if it has one. Return whether the verification passes."""
    try:
        # A name with a slash is a schedule.
        repository = None if "/" in (name or "") else await passphrase.unlock_repository(location)
    except StoreError as error:
        if str(error) not in findings.problems:
            print_note(f"hivemind: {error}")
        return False
    if repository is None:
        return findings.is_clean
    verdict = await judge_repository(repository, name, findings)
    for note in () if is_empty else verdict.notes:
        print_note(f"{note[0].upper()}{note[1:]}.")
    for problem in verdict.errors:
        print_note(f"hivemind: {problem}")
    return verdict.has_passed


async def _warn_of_missing_recovery_points(point: ExportablePoint, limit_s: float) -> None:
    for warning in await point.warn_of_absent(limit_s) if point.warn_of_absent else ():
        warn(warning)


def _parse_location_or_backup_file(text: str, options: dict[str, Any]) -> Location | Path:
    """Parse the LOCATION argument. Return a `Path` if it names a single backup file. Raises click.UsageError."""
    given, path = parse_backup_location(text, options), Path(text)
    if text.startswith(S3_SCHEME):
        return given.open()
    if path.is_dir():
        # Resolve symlinks, because the real name of a schedule's folder identifies its contents.
        return parse_backup_location(str(path.resolve()), options).open()
    if not path.is_file():
        raise click.UsageError(f"LOCATION: expected a directory, a file or {S3_SCHEME}BUCKET/PREFIX, got {text!r}")
    return path.resolve()


async def _show_and_verify_recovery_points(
    points: Sequence[ExportablePoint], output: str, *, verify: bool
) -> dict[ExportablePoint, str]:
    """Print a row for each recovery point. Return the errors of those that fail their verification."""
    rows: list[dict[str, Any]] = []
    failures: dict[ExportablePoint, str] = {}
    for point in points:
        summary = point.summary
        row = {
            "name": summary.name,
            "kind": summary.kind,
            "point": summary.point,
            "since": None if summary.first_s is None else format_utc(summary.first_s),
            "time": format_utc(summary.at_s),
            "bytes": summary.size_bytes,
            "encrypted": summary.encrypted,
        }
        if verify:
            try:
                await point.verify()
                row |= {"status": "ok", "error": None}
            except ExportError as error:
                _print_damaged_files(point)
                print_note(f"hivemind: {error}")
                row |= {"status": "failed", "error": str(error)}
                failures[point] = str(error)
        rows.append(row)
    columns = _COLUMNS | ({"SINCE": "since"} if any(row["since"] for row in rows) else {})
    print_in_output_format(
        output, rows, columns | ({"STATUS": "status"} if verify else {}) | {"POINT": "point"}, wide=True
    )
    return failures


def _escape_file_name(path: str) -> str:
    """Escape unprintable characters in a file name, so that each file takes exactly one line."""
    return path if path.isprintable() else path.encode("unicode_escape").decode()


def _print_path(path: str) -> None:
    click.echo(_escape_file_name(path))


def _print_damaged_files(point: ExportablePoint) -> None:
    for path in point.damaged_files:
        print_note(f"damaged: {_escape_file_name(path)}")


async def _extract_recovery_point(point: ExportablePoint, member: str | None, destination: str) -> None:
    remarks = []
    if destination == "-":
        write = EscapingByteWriter(sys.stdout).write
        await (point.stream_whole_backup(write) if member is None else point.stream_file(member, write))
    elif member is None:
        remarks = [*filter(None, [point.newer_commits]), *await point.extract(Path(destination))]
    else:
        with create_new_file_atomically(Path(destination)) as write_file:
            facts = await point.stream_file(member, write_file)
        if facts is not None:
            apply_saved_file_metadata(Path(destination), facts)
    for remark in (f"Exported {point.summary.point}.", *remarks):
        print_note(remark)
