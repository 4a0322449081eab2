"""Says what a command is about to lose, and asks at a terminal. Scripts get the words, and no question."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

import click

from hivemind.client.address import path_part
from hivemind.terminal.remarks import print_remark

if TYPE_CHECKING:
    from hivemind.client._async.requests import AsyncRequests

add_yes_option = click.option("--yes", "-y", is_flag=True, help="Skip the confirmation prompt.")


def may_ask(*, yes: bool) -> bool:
    """Return whether a person is there to see a question, and to answer it."""
    return not yes and sys.stdin.isatty() and sys.stderr.isatty()


def confirm(question: str, *, yes: bool) -> None:
    """Ask if a person is there. Raises click.Abort."""
    if may_ask(yes=yes):
        click.confirm(question, abort=True, err=True)


async def announce_loss(
    client: AsyncRequests, name: str, question: str, *, yes: bool, first: str = "", **order: str | None
) -> dict[str, Any]:
    """Say what `order` does to the data of a volume, after the sentence `first`, and ask `question` if any is lost.

    Returns the answer of ``GET /volumes/{name}/replacement``; an empty one from a version without it, and if the order
    is going to fail, since its own error says more. Raises click.Abort.
    """
    from hivemind.client import ApiError

    path = f"/volumes/{path_part(name)}/replacement"
    try:
        preview: dict[str, Any] = await client.get(path, **{key: text for key, text in order.items() if text})
    except ApiError as error:
        if error.status == 401:
            raise
        if error.status >= 500 or "/replacement" in error.message:
            confirm(f"The amount of data loss is unknown ({error.message}). {question}", yes=yes)
        return {}
    if preview["loses_data"]:
        for remark in filter(None, (first, preview["message"])):
            print_remark(remark)
        confirm(question, yes=yes)
    return preview
