"""The ``hivemind backup init``, ``set``, ``passphrase`` and ``disable`` commands, for the backup policy."""

from collections.abc import Mapping, Sequence
from typing import Any
lazy import shlex

import click

from hivemind.cli.commands.backups.status import describe_backup_policy, fetch_backup_policy
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.backup_options import location_options, parse_backup_location, passphrase_option
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.specs.app_spec import pick_given_options
from hivemind.cli.templates.data_loss import add_yes_option, confirm_if_interactive
from hivemind.client.address import path_part
from hivemind.terminal.notes_and_exit_codes import warn
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
lazy from consensus.model.backup_selection import split_node_and_path
lazy from consensus.model.sizes_and_durations import memory_bytes
lazy from hivemind.client._async.requests import AsyncRequests

_PATH = "/backups/policy"
_INIT_TIMEOUT_S = 600.0
"""The timeout of `backup init`. It exceeds the time for which a node retries an unresponsive backup target, so that the
user sees the node's error.
"""
_PERIODS = ("last", "daily", "weekly", "monthly")


def _parse_download_budget(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    try:
        return None if text is None else memory_bytes(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


_policy_options = combine_options(
    (
        click.option("--schedule", help='Cron expression such as @hourly, or off (initially: "0 3 * * *").'),
        click.option("--verify-schedule", help='Cron expression for restore tests, or off (initially: "0 5 * * 0").'),
        click.option(
            "--verify-budget",
            "verify_budget_bytes",
            metavar="SIZE",
            callback=_parse_download_budget,
            help="Monthly downloads of scheduled restore tests; 0 for no limit (initially: 50Gi).",
        ),
        click.option("--time-zone", help="Time zone of all schedules, such as Europe/Berlin (initially: UTC)."),
        click.option("--keep-last", type=click.IntRange(min=1), help="Newest recovery points to keep (initially: 3)."),
        click.option("--keep-hours", type=click.IntRange(min=0), help="Hours to keep all points (initially: 48)."),
        click.option("--keep-daily", type=click.IntRange(min=0), help="Daily points to keep (initially: 7)."),
        click.option("--keep-weekly", type=click.IntRange(min=0), help="Weekly points to keep (initially: 4)."),
        click.option("--keep-monthly", type=click.IntRange(min=0), help="Monthly points to keep (initially: 6)."),
    )
)


async def _make_policy_update_body(client: AsyncRequests, options: dict[str, Any]) -> dict[str, Any]:
    change = pick_given_options(
        options, ("schedule", "time_zone", "verify_schedule", "verify_budget_bytes", "keep_hours")
    )
    if keep := pick_given_options(options, _PERIODS, prefix="keep_"):
        change["keep"] = (await fetch_backup_policy(client) or {}).get("keep", {}) | keep
    return change


@click.command()
@click.argument("location")
@passphrase_option(required=True, help="File with the passphrase that encrypts all backups.")
@location_options
@_policy_options
@pass_session
def init(session: Session, location: str, passphrase: str, **options: Any) -> None:
    """Set up automatic backups of the whole cluster to LOCATION.

    LOCATION is s3://BUCKET/PREFIX, or a directory shared by all nodes. An existing repository is reused. Run it again
    to change the location or credentials. With an S3 key that cannot delete, run `backup prune` elsewhere.
    """
    body = {"target": parse_backup_location(location, options).body, "passphrase": passphrase}

    async def work(client: AsyncRequests) -> Any:
        change = await _make_policy_update_body(client, options)
        return (await client.request("PUT", _PATH, body=body | change, timeout_s=_INIT_TIMEOUT_S)).data

    policy = _show_policy(session, session.ask(work))
    if session.output == "table":
        click.echo(_format_recovery_instructions(policy))


def _show_policy(session: Session, response: dict[str, Any]) -> Any:
    policy = extract_and_print_warnings(session.output, response)
    print_in_output_format(session.output, describe_backup_policy(policy) if session.output == "table" else policy)
    return policy


def _format_recovery_instructions(policy: Mapping[str, Any]) -> str:
    target, kept = policy["target"], [f"the location: {policy['location']}"]
    words = [target.get("path") or f"s3://{target['bucket']}/{target.get('prefix', '')}", "--passphrase-file", "FILE"]
    for field in ("endpoint", "region", "addressing_style", "access_key_id"):
        words += [f"--s3-{field.replace('_', '-')}", target[field]] if target.get(field) else []
    if target.get("access_key_id"):
        kept.append(f"the S3 access key {target['access_key_id']}, and its secret key")
        words += ["--s3-secret-key-file", "KEY_FILE"]
    kept.append("the passphrase; nobody can read the backups without it")
    return "\n".join(
        (
            "\nKeep these outside the cluster, for example in a password manager:",
            *(f"  - {each}" for each in kept),
            "To restore everything on a new server:",
            f"  ./scripts/install --restore {shlex.join(words)}",
            "`hivemind backup run` makes a backup now.",
        )
    )


@click.command("set")
@click.argument("stack", required=False)
@_policy_options
@click.option(
    "--exclude", multiple=True, metavar="NAME[:PATTERN]", help="Volume or host path to exclude, or its files."
)
@click.option("--no-exclude", multiple=True, metavar="NAME[:PATTERN]", help="Remove an exclusion.")
@click.option("--include", multiple=True, metavar="[NODE:]PATH", help="Host path to back up.")
@click.option("--no-include", multiple=True, metavar="PATH", help="Stop backing up a host path.")
@click.option("--images/--no-images", default=None, help="Store registry images (initially: yes).")
@click.option("--max-freeze", metavar="DURATION", help="Maximum time to freeze the stack's containers (initially: 2s).")
@pass_session
def set_settings(
    session: Session,
    stack: str | None,
    exclude: Sequence[str],
    no_exclude: Sequence[str],
    include: Sequence[str],
    no_include: Sequence[str],
    **options: Any,
) -> None:
    """Change the backup settings of STACK, or the cluster's schedule and retention.

    With --schedule default, a stack follows the cluster's schedule again.
    """
    given = {name for name, value in options.items() if value is not None}
    selects = bool(exclude or no_exclude or include or no_include)
    if not (given or selects):
        raise click.UsageError("expected a setting to change, such as --schedule")
    if stack is None:
        session.warn_of_ignored_namespace("without STACK, this changes the cluster's backup settings")
    if stack is None and (selects or given & {"max_freeze", "images"}):
        raise click.UsageError("--exclude, --include, --images, their opposites and --max-freeze need a STACK")
    if stack is not None and given - {"schedule", "max_freeze", "images"}:
        raise click.UsageError("--time-zone, --verify-… and --keep-… are cluster-wide: expected no STACK")

    async def change_policy(client: AsyncRequests) -> Any:
        return await client.patch(_PATH, await _make_policy_update_body(client, options))

    async def change_stack(client: AsyncRequests) -> Any:
        path = f"/backups/stacks/{path_part(stack or '')}"
        settings = (await client.get(path))["settings"] | pick_given_options(
            options, ("schedule", "max_freeze", "images")
        )
        if unknown := sorted(set(no_exclude).difference(settings["exclude"])):
            raise click.UsageError(f"--no-exclude: {unknown[0]!r} is not excluded")
        # The order of patterns matters.
        settings["exclude"] = [
            each for each in dict.fromkeys([*settings["exclude"], *exclude]) if each not in no_exclude
        ]
        if include or no_include:
            settings["include"] = _update_included_paths(settings.get("include", []), include, no_include)
        if settings["from_file"]:
            warn("the stack's compose file has x-hivemind.backup, so its next deploy undoes this change")
        settings["from_file"] = False
        return await client.put(path, settings | ({"schedule": None} if settings["schedule"] == "default" else {}))

    if stack is None:
        _show_policy(session, session.ask(change_policy))
    else:
        print_in_output_format(session.output, session.ask(change_stack))


def _update_included_paths(present: Sequence[str], added: Sequence[str], removed: Sequence[str]) -> list[str]:
    choices = {split_node_and_path(each)[1] or each: each for each in (*present, *added)}
    for each in removed:
        if choices.pop(split_node_and_path(each)[1], None) is None:
            raise click.UsageError(f"--no-include: {each!r} is not included")
    return list(choices.values())


@click.command("passphrase")
@passphrase_option(required=True, help="File with the new passphrase.")
@pass_session
def change_passphrase(session: Session, passphrase: str) -> None:
    """Change the repository's passphrase, for all recovery points."""
    print_in_output_format(
        session.output, session.ask(lambda client: client.post("/backups/passphrase", {"passphrase": passphrase}))
    )


@click.command()
@add_yes_option
@pass_session
def disable(session: Session, yes: bool) -> None:
    """Stop all backups. The repository is kept, and `backup init` resumes them."""
    confirm_if_interactive("Stop the backups of all stacks?", yes=yes)
    print_in_output_format(session.output, session.ask(lambda client: client.delete(_PATH)))
