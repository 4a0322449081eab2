"""The ``hivemind volume move`` command, which moves a volume to another node and shows the progress."""

from typing import Any

import click
lazy import trio

from hivemind.cli.commands.volumes.requests import post_with_long_timeout
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.list_view import Row
from hivemind.client.address import path_part
from hivemind.client.errors import ApiError, ClientError
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
lazy from hivemind.client import Client
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.progress.polling import poll_until

_FIRST_POLL_DELAY_S = 0.3


@click.command()
@click.argument("name")
@click.argument("node", required=False)
@click.option("--cancel", is_flag=True, help="Cancel the move of a pooled volume. Omit NODE.")
@pass_session
def move(session: Session, name: str, node: str | None, cancel: bool) -> None:
    """Move a volume or a host path to NODE, and wait for it.

    A pooled volume moves while its apps run, together with their other volumes. The apps stop only for the final sync.
    For other volumes, the apps must be stopped and no job may be using them.

    NAME can be a host path, such as /media. A host path or hostpath volume moves without its files, for all stacks.
    """
    path = f"/volumes/{path_part(name)}"
    if cancel == (node is not None):
        raise click.UsageError("expected either NODE or --cancel")
    if node is None and name.startswith("/"):
        raise click.UsageError("expected NODE: the move of a host path is immediate, and cannot be cancelled")
    if node is None:
        print_in_output_format(session.output, session.ask(lambda client: client.delete(f"{path}/move")))
        return
    if name.startswith("/"):
        answer = session.ask(lambda client: client.post("/host-paths/move", {"path": name, "node": node}))
    elif session.ask(lambda client: _is_in_storage_pool(client, path)):
        answer = session.run(lambda client: _move_with_progress(client, path, node))
    else:
        answer = session.ask(lambda client: post_with_long_timeout(client, f"{path}/move", {"node": node}))
    print_in_output_format(session.output, extract_and_print_warnings(session.output, answer))


async def _is_in_storage_pool(client: AsyncRequests, path: str) -> bool:
    """Return whether the volume is in the storage pool, in which case its move reports progress."""
    try:
        return bool((await client.get(path)).get("in_pool"))
    except ApiError as error:
        if error.status != 403:
            raise
        return False  # A user may have permission to move a volume but not to read it.


async def _move_with_progress(client: Client, path: str, node: str) -> Any:
    answer, refusal = None, None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_print_move_steps, client, path)
        try:
            answer = await post_with_long_timeout(client, f"{path}/move", {"node": node})
        except ClientError as error:
            refusal = error  # Raising it inside the nursery would wrap it in an exception group.
        nursery.cancel_scope.cancel()
    if refusal is not None:
        raise refusal
    return answer


async def _print_move_steps(client: Client, path: str) -> None:
    """Print each step of the volume's move."""
    shown = ""

    async def look() -> bool:
        nonlocal shown
        try:
            volume = await client.get(path)
        except ClientError:
            return True  # Stop polling. The move request itself will report the result or the error.
        line = _describe_current_move_step(volume)
        if line and not shown:
            where = f"{volume['name']} -n {volume['namespace']}"
            print_note(f"The move continues after Ctrl-C: `hivemind volume move {where} --cancel` cancels it")
        if line and line != shown:
            print_note(line)
            shown = line
        return False

    await trio.sleep(_FIRST_POLL_DELAY_S)
    await poll_until(look)


def _describe_current_move_step(volume: Row) -> str:
    """Describe the current step of the volume's move, or return "" if it is not moving."""
    replication = volume.get("replication") or {}
    ongoing = replication.get("move")
    if ongoing is None:
        return ""
    names, to = ", ".join((volume["name"], *replication["copied_with"])), ongoing["to"]
    if ongoing.get("message"):
        return f"{names}: {ongoing['message']}"
    if ongoing["stage"] == "stopping":
        return f"{names}: the apps stop, and the last changes go to {to}"
    is_complete = any(copy["node_id"] == to and copy["state"] in ("ready", "late") for copy in replication["copies"])
    return f"{names}: {'the latest changes go' if is_complete else 'all data goes'} to {to}, while the apps run"
