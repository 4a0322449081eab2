"""The ``hivemind backup prune`` command, which deletes expired backups without a daemon."""

from collections.abc import Sequence
from contextlib import aclosing
from typing import Any

import click
lazy from msgspec import to_builtins

from hivemind.cli.inputs.backup_options import location_options, parse_backup_location, passphrase_option
from hivemind.cli.templates.data_loss import add_ignored_yes_option
from hivemind.terminal.control_escaping import escape_control_sequences
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import print_in_output_format
lazy from consensus.model.sizes_and_durations import format_size
lazy from hivemind.recovery.repository_pruning import PruneResult, prune_repository
lazy from hivemind.system.interruptible import run_interruptible
lazy from runtime.backups.repository.repository import Repository
lazy from runtime.stores.store import StoreError


@click.command()
@click.argument("location")
@passphrase_option(required=True)
@click.option("--delete", multiple=True, metavar="POINT", help="Also delete the recovery point with this ID.")
@click.option("--accept-loss", is_flag=True, help="Stop reporting the objects that the repository has lost.")
@click.option("--dry-run", is_flag=True, help="Only show which recovery points would be deleted.")
@add_ignored_yes_option
@location_options
@click.option("--output", "-o", type=click.Choice(["table", "json", "yaml"]), default="table", show_default=True)
def prune(
    location: str, passphrase: str, delete: Sequence[str], accept_loss: bool, dry_run: bool, output: str, **s3: Any
) -> None:
    """Delete expired backups in LOCATION, without a daemon, for a cluster whose S3 key cannot delete.

    It applies the cluster's retention, and may run during backups. Exits 1 if a stack cannot be pruned.
    """
    given = parse_backup_location(location, s3)
    results: list[PruneResult] = []

    async def work() -> None:
        repository = await Repository.unlock(given.open(), passphrase)
        async with aclosing(
            prune_repository(repository, delete=delete, accepts_loss=accept_loss, dry_run=dry_run)
        ) as pruned:
            async for each in pruned:
                results.append(each)

    errors = []
    try:
        run_interruptible(work)
    except (StoreError, ValueError) as error:
        errors.append(str(error))
    has_several = len({each.cluster for each in results}) > 1
    rows = [to_builtins(each) for each in results if each.stack]
    if output == "table":
        rows = [row | {"deleted": len(row["deleted"]), "freed": format_size(row["freed_bytes"])} for row in rows]
    if rows or not errors:
        deleted = {"WOULD DELETE": "deleted"} if dry_run else {"DELETED": "deleted", "FREED": "freed"}
        print_in_output_format(
            output,
            rows,
            {"STACK": "stack", "KEPT": "kept", **deleted} | ({"CLUSTER": "cluster"} if has_several else {}),
        )
    for each in results:
        text = escape_control_sequences(f"{each.stack}: {each.message}" if each.stack else each.message)
        if has_several:
            text = f"cluster {escape_control_sequences(each.cluster)}: {text}"
        if each.has_failed:
            errors.append(text)
        elif each.message:
            print_note(text)
    if errors:
        raise click.ClickException("\n".join(errors))
