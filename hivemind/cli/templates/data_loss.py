"""Lists the data that a command deletes, and prompts for confirmation at a terminal. Scripts get no prompt."""

import sys
from collections.abc import Callable, Sequence
from typing import Any

import click

from hivemind.client.address import path_part
from hivemind.client.error_text import quotes_path
from hivemind.terminal.notes_and_exit_codes import print_note
lazy from hivemind.cli.connection.session import Session
lazy from hivemind.client import ApiError
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.deploying.connection import fetch_all_rows

_TYPES_WHOSE_FILES_STAY = ("hostpath", "nfs", "network")

add_yes_option = click.option("--yes", "-y", is_flag=True, help="Skip the confirmation prompt.")
add_ignored_yes_option = click.option(
    "--yes", "-y", is_flag=True, expose_value=False, help="Accepted, although there is no prompt."
)
"""An ignored --yes flag for commands that delete data without a prompt.

It lets scripts pass --yes to every destructive command.
"""


def may_ask(*, yes: bool) -> bool:
    """Return whether to prompt: the session is interactive, and --yes was not given."""
    return not yes and sys.stdin.isatty() and sys.stderr.isatty()


def confirm_if_interactive(question: str, *, yes: bool) -> None:
    """Prompt for confirmation, unless --yes was given or the session is not interactive.

    Raises click.Abort if the user declines.
    """
    if may_ask(yes=yes):
        click.confirm(question, abort=True, err=True)


def make_deleted_volume_reporter(session: Session, namespaces: Sequence[str]) -> Callable[[], None]:
    """List the volumes in `namespaces`, and return a function that prints those that have been deleted since.

    The server decides which volumes belong to a stack or tenant, so the CLI reports the observed difference.
    """
    before = _map_volume_types(session, namespaces)

    def report() -> None:
        deleted = sorted(before.keys() - _map_volume_types(session, namespaces).keys()) if before else []
        if with_data := [name for name in deleted if before[name] not in _TYPES_WHOSE_FILES_STAY]:
            print_note(f"Deleted the data of {_describe_volumes(with_data)}.")
        if without_data := [name for name in deleted if before[name] in _TYPES_WHOSE_FILES_STAY]:
            print_note(f"Deleted {_describe_volumes(without_data)}. The files stay on the node or file server.")

    return report


def _describe_volumes(names: Sequence[str]) -> str:
    return f"volume{'s' * (len(names) > 1)} {', '.join(names)}"


def _map_volume_types(session: Session, namespaces: Sequence[str]) -> dict[str, str]:
    types = dict[str, str]()
    for namespace in namespaces:
        try:
            rows = fetch_all_rows(session, "/volumes", "volumes", namespace=namespace)
        except ApiError as error:
            # A deletion needs no permission to list volumes, and reports an invalid name itself.
            if error.status not in (400, 403):
                raise
        else:
            types |= {f"{namespace}/{row['name']}": row["type"] for row in rows}
    return types


async def confirm_data_loss(
    client: AsyncRequests, name: str, question: str, *, yes: bool, first: str = "", **order: str | None
) -> dict[str, Any]:
    """Preview an operation that replaces a volume's data, and prompt with `question` if data would be lost.

    The keyword arguments in `order` are the query parameters that describe the operation. `first` is a sentence to
    print before the preview.

    Returns the response of ``GET /volumes/{name}/replacement``. It is empty if the server is too old for that route, or
    if the operation is going to fail, because the operation's own error is more informative. Raises click.Abort if the
    user declines.
    """
    path = f"/volumes/{path_part(name)}/replacement"
    try:
        preview: dict[str, Any] = await client.get(path, **{key: text for key, text in order.items() if text})
    except ApiError as error:
        if error.status == 401:
            raise
        if error.status >= 500 or quotes_path(error, "/replacement"):
            confirm_if_interactive(f"The amount of data loss is unknown ({error.message}). {question}", yes=yes)
        return {}
    if preview["loses_data"]:
        for remark in filter(None, (first, preview["message"])):
            print_note(remark)
        confirm_if_interactive(question, yes=yes)
    return preview
