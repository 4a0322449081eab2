"""Wait for the hooks of a Helm release."""

import sys
from typing import Any

import click

from hivemind.client.address import path_part
from hivemind.progress.connection import OutputConnection
from hivemind.terminal.notes_and_exit_codes import ExitCode
lazy from hivemind.client import Client
lazy from hivemind.progress.polling import poll_until
lazy from hivemind.terminal.progress import show_bar

_IN_PROGRESS_STATUSES = ("pending-install", "pending-upgrade", "pending-rollback", "uninstalling", "testing")


def wait_for_release_hooks(connection: OutputConnection, name: str, *, exits: bool = True) -> dict[str, Any] | None:
    """Wait until a release's hooks have finished, and return the release, or None if it was deleted.

    With `exits`, exit with status 1 if the change failed. There is no timeout here, because the node that executes the
    change enforces it.
    """
    with show_bar(f"{name}: hooks are running"):
        release = connection.run(lambda client: _poll_release(client, connection.namespace or "default", name))
    if release is not None and release["message"] and exits:
        click.echo(f"hivemind: release {name!r}: {release['message']}", err=True)
        sys.exit(ExitCode.GENERAL)
    return release


async def _poll_release(client: Client, namespace: str, name: str) -> dict[str, Any] | None:
    known = True

    async def look() -> bool:
        nonlocal known
        # Poll the list, which is small, rather than the release with all its objects.
        page = await client.request("GET", "/helm/releases", params={"namespace": namespace, "name": name})
        rows = page.data["releases"]
        known = bool(rows)
        return not rows or rows[0]["status"] not in _IN_PROGRESS_STATUSES

    await poll_until(look)
    if not known:
        return None
    path = f"/helm/releases/{path_part(name)}"
    return dict((await client.request("GET", path, params={"namespace": namespace})).data)
