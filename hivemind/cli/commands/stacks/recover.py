"""The ``stack recover`` command, which brings back a stack's lost volumes and host paths."""

from collections.abc import Iterator, Mapping
from typing import Any

import click

from consensus.model.sizes_and_durations import format_duration
from hivemind.cli.commands.backups.restore import detach_option, dry_run_option, follow_restore
from hivemind.cli.commands.volumes.requests import post_with_long_timeout
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.data_loss import confirm_if_interactive, may_ask
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.deploying.deploy_status import NextStep
from hivemind.progress.next_steps import print_next_steps
from hivemind.terminal.notes_and_exit_codes import warn
from hivemind.terminal.printing import print_in_output_format
from hivemind.terminal.table import escape_control_characters


@click.command()
@click.argument("stack")
@dry_run_option
@detach_option
@click.option("--yes", "-y", is_flag=True, help="Accept the plan's losses, and confirm that its lost nodes are off.")
@pass_session
def recover(session: Session, stack: str, dry_run: bool, detach: bool, yes: bool) -> None:
    """Recover a stack's lost volumes and host paths from their newest replica or backup.

    Prints the plan first. Intact volumes, code and settings do not change. STACK may be a namespace.
    """
    path = f"/stacks/{path_part(stack)}/recover"
    plan = session.ask(lambda client: post_with_long_timeout(client, path, {"dry_run": True}))
    if session.output != "table" and (dry_run or not plan["data"]):
        print_in_output_format(session.output, plan)
        return
    for line in _describe_plan(plan):
        click.echo(escape_control_characters(line), err=session.output != "table")
    for warning in plan["warnings"]:
        warn(escape_control_characters(warning))
    steps = typed(plan["next_steps"], list[NextStep])
    if dry_run or not any(each["source"] for each in plan["data"]):
        print_next_steps(steps)
    else:
        if plan["needs_confirmation"]:
            confirm_if_interactive("Continue?", yes=yes)
        body = {"plan": plan["plan"], "confirm": yes or may_ask(yes=yes)}
        started = session.ask(lambda client: post_with_long_timeout(client, path, body))
        names = ", ".join(each["name"] for each in plan["data"] if each["source"])
        try:
            follow_restore(session, started["restore"], detach=detach, summary=f"Recovered {names} of stack {stack}.")
        finally:
            print_next_steps(steps)
    if not dry_run and (remaining := [each["name"] for each in plan["data"] if not each["source"]]):
        raise click.ClickException(escape_control_characters(f"not recovered: {', '.join(remaining)}"))


def _describe_plan(plan: Mapping[str, Any]) -> Iterator[str]:
    if not plan["data"]:
        yield f"Stack {plan['stack']} has no lost data."
    for each in plan["data"]:
        title = (
            f"{'Host path' if each['name'].startswith('/') else 'Volume'} {each['name']} of node {each['lost_node']}"
        )
        if each["source"] is None:
            yield f"{title}: no usable source."
        else:
            age, loses = format_duration(max(1.0, each["age_s"])), each["loses"] or "no acknowledged write"
            yield f"{title}: from {each['description']}, {age} old. Loses {loses}."
        yield from (f"  Note: {problem}" for problem in each["problems"])
    for node_id in plan["unfenced_nodes"]:
        yield f"Node {node_id} is not fenced: make sure that it is powered off. If it returns, its data is kept."
