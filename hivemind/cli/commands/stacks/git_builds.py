"""Finds and waits for the build of a git stack, which precedes its deploy and may fail without one."""

from typing import Any

import click

from hivemind.cli.connection.session import Session
from hivemind.client.address import path_part
from hivemind.client.errors import ApiError
from hivemind.terminal.notes_and_exit_codes import print_note
lazy from hivemind.client import Client
lazy from hivemind.progress.polling import poll_until

Entry = dict[str, Any]


def _select_build(entries: list[Entry]) -> Entry | None:
    return next((each for each in entries[:1] if each["run_id"] and each["deploy"] is None), None)


def fetch_newest_build(session: Session, stack: str) -> Entry | None:
    """Return the newest entry of the stack's history, if it is a run that has submitted no deploy."""
    try:
        page = session.ask(lambda client: client.get(f"/stacks/{path_part(stack)}/history", limit=1))
    except ApiError as error:
        # Older nodes have no history. The caller's next request reports a missing stack.
        if error.status != 404:
            raise
        return None
    return _select_build(page["entries"])


def wait_for_build(session: Session, stack: str, timeout_s: float) -> None:
    """Wait until no build is in progress. Raises click.ClickException if the newest one has led to no deploy."""
    build = fetch_newest_build(session, stack)

    async def wait(client: Client) -> None:
        async def has_ended() -> bool:
            nonlocal build
            build = _select_build((await client.get(f"/stacks/{path_part(stack)}/history", limit=1))["entries"])
            return build is None or bool(build["is_final"])

        await poll_until(has_ended, timeout_s)

    if build is not None and not build["is_final"]:
        print_note(f"Waiting for the build of stack {stack} ({build['run_id']}).")
        session.run(wait)
    if build is None or build["status"] == "succeeded":
        return
    result = f"has the status {build['status']}" if build["is_final"] else "has not finished in time"
    raise click.ClickException(
        f"the newest build of stack {stack} {result}, and nothing was deployed:"
        f" `hivemind pipeline logs {stack} {build['run_id']} -n {stack}` shows its log"
    )
