"""The commands that restore a stack's data into a clone or roll it back.

These are ``stack clone``, ``backup verify`` (restore tests), and the implementation of ``stack rollback --with-data``.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import click

from hivemind.cli.commands.backups import restore
from hivemind.cli.commands.volumes.requests import post_with_long_timeout
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.backup_options import point_option
from hivemind.cli.templates.data_loss import may_ask
from hivemind.client.address import path_part
from hivemind.terminal.notes_and_exit_codes import exit_with_note_on_ctrl_c, print_note
from hivemind.terminal.printing import print_in_output_format
from hivemind.terminal.table import escape_control_characters
lazy from hivemind.client import Client
lazy from hivemind.progress.polling import poll_until
lazy from hivemind.terminal.progress import show_bar

_COLUMNS = {"STACK": "name", "RESULT": "status", "POINT": "point", "LAST PASSED": "last_passed_at"}


def roll_back_stack_with_data(
    session: Session, stack: str, body: Mapping[str, Any], *, dry_run: bool, detach: bool, yes: bool
) -> None:
    path, asks = f"/stacks/{path_part(stack)}/rollback-data", dry_run or may_ask(yes=yes)
    if asks:
        plan = session.ask(lambda client: post_with_long_timeout(client, path, {**body, "dry_run": True}))
        if not restore.confirm_restore_plan(
            session, plan, f"{restore.describe_restore_plan(plan)} {_describe_discarded_writes(plan)}", dry_run=dry_run
        ):
            return
    started = session.ask(lambda client: post_with_long_timeout(client, path, dict(body)))
    if not asks:
        print_note(escape_control_characters(_describe_discarded_writes(started)))
    summary = f"Rolled back stack {stack} with its data to {restore.describe_restore_source(started)}."
    restore.follow_restore(session, started, detach=detach, summary=summary)


def _describe_discarded_writes(row: Mapping[str, Any]) -> str:
    names = ", ".join(each["name"] for each in row["volumes"])
    return (
        f"Writes to {names} since {restore.format_utc_timestamp(row['data_at'])} are discarded."
        if names
        else "No data changes."
    )


@click.command()
@click.argument("stack")
@click.argument("name")
@point_option
@click.option(
    "--allow-outbound", is_flag=True, help="Allow access to the internet and to production's public endpoints."
)
@restore.dry_run_option
@restore.detach_option
@pass_session
def clone(
    session: Session, stack: str, name: str, point: str | None, allow_outbound: bool, dry_run: bool, detach: bool
) -> None:
    """Clone a stack with its secrets and data as the isolated stack NAME.

    The data comes from the newest backup, or from the live volumes if there is none. The clone has no domains,
    published ports, host paths or outbound traffic, and its scheduled jobs are suspended.
    """
    body = {"target": name, "point": point, "allow_outbound": allow_outbound, "dry_run": dry_run}
    row = session.ask(lambda client: post_with_long_timeout(client, f"/stacks/{path_part(stack)}/clone", body))
    what = f"stack {stack} as {name}, from {restore.describe_restore_source(row)}."
    if dry_run:
        restore.confirm_restore_plan(session, row, f"This clones {what}", dry_run=True)
        return
    advice = (
        f"Connect with `hivemind port-forward {name}/SERVICE PORT`. `hivemind stack rm {name} --volumes` deletes it."
    )
    restore.follow_restore(session, row, detach=detach, summary=f"Cloned {what} {advice}")


@click.command()
@click.argument("stacks", nargs=-1, metavar="[STACK]...")
@point_option
@click.option("-d", "--detach", is_flag=True, help="Do not wait. `backup status` shows the results.")
@pass_session
def verify(session: Session, stacks: Sequence[str], point: str | None, detach: bool) -> None:
    """Run restore tests, by default for all stacks.

    Each stack is restored as an isolated clone, started, checked and deleted. Exits 1 if a test fails or is skipped.
    """
    stacks = stacks or [each for each in [session.flagged_namespace] if each]
    queued = session.ask(lambda client: client.post("/backups/verify", {"stacks": list(stacks), "point": point}))
    if detach:
        print_in_output_format(session.output, queued)
        return
    with exit_with_note_on_ctrl_c("The tests continue. `hivemind backup status` shows their results."):
        results = session.run(lambda client: _wait_for_restore_tests(client, queued["stacks"]))
    print_in_output_format(session.output, results, _COLUMNS)
    for each in results:
        if each["message"]:
            print_note(
                escape_control_characters(f"{each['name']}: {each['status'].replace('_', ' ')}, {each['message']}")
            )
    if unproven := [each["name"] for each in results if each["status"] not in ("passed", "data_verified")]:
        raise click.ClickException(f"not verified: {', '.join(unproven)}")


async def _wait_for_restore_tests(client: Client, stacks: Sequence[str]) -> list[dict[str, Any]]:
    results: list[dict[str, Any]] = []

    async def look() -> bool:
        for stack in stacks[len(results) :]:
            test = (await client.get(f"/backups/stacks/{path_part(stack)}"))["restore_test"]
            if test["status"] in ("queued", "running"):
                bar.update(len(results), len(stacks), f"Testing {stack}: {test['message']}")
                return False
            results.append({"name": stack, **test})
        return True

    with show_bar("Testing restores") as bar:
        await poll_until(look)
    return results
