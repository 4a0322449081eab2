"""The ``hivemind volume share`` command, which makes a project's folder on a node the data of its volume."""

from typing import Any

import click

from hivemind.cli.commands.volumes.requests import post_with_long_timeout
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.data_loss import may_ask
from hivemind.cli.waits.waiting_operations import run_request_showing_blockers
from hivemind.client.address import path_part
from hivemind.terminal.control_escaping import escape_control_sequences
from hivemind.terminal.notes_and_exit_codes import print_note, warn
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format


@click.command()
@click.argument("name")
@click.option("--node", help="Node with the folder, if the stack was deployed from several.")
@click.option("--yes", "-y", is_flag=True, help="Accept what ends, such as replication, without a prompt.")
@pass_session
def share(session: Session, name: str, node: str | None, yes: bool) -> None:
    """Move a volume's files to its project's folder, which other projects can then mount.

    The stack must have been deployed from a folder on a node. Its containers stop during the copy. Nothing is deleted.
    If the command is interrupted, repeat it.
    """
    path = f"/volumes/{path_part(name)}/share"

    def send(**flags: bool) -> Any:
        body = {"node": node, **flags}
        return run_request_showing_blockers(session, name, lambda client: post_with_long_timeout(client, path, body))

    is_confirmed = False
    if may_ask(yes=yes) and (plan := send(dry_run=True))["losses"]:
        print_note(f"{plan['message']}, but {'; '.join(plan['losses'])}.")
        is_confirmed = click.confirm("Share the folder?", abort=True, err=True)
    answer = extract_and_print_warnings(session.output, send(accept_losses=yes or is_confirmed))
    for loss in () if is_confirmed else answer["losses"]:
        warn(loss)
    if session.output == "table":
        click.echo(_format_result(answer))
    else:
        print_in_output_format(session.output, answer)


def _format_result(answer: dict[str, Any]) -> str:
    lines = [f"{answer['message']}."]
    if answer["kept_copy"]:
        lines.append(f"The volume's previous data is the kept copy {answer['kept_copy']}.")
    for each in answer["set_aside"]:
        lines.append(f"Other versions of these files are in {each['directory']}, which only root can read:")
        lines += [f"  {file}" for file in each["files"]]
        lines += [f"  and {more} more"] if (more := each["total"] - len(each["files"])) else []
    return "\n".join(map(escape_control_sequences, lines))
