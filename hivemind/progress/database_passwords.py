"""Wait until a database that was added to a stack, and its client apps, all use its new password."""

from typing import Any

import click

from hivemind.client import Client
from hivemind.client.address import path_part
from hivemind.progress.connection import OutputConnection
from hivemind.progress.polling import poll_until


def wait_for_password_rollout(connection: OutputConnection, name: str, timeout_s: float) -> None:
    """Wait until all apps have the new password of the database `name`.

    Raises click.ClickException if an app cannot get it, or if there is no progress for `timeout_s`.
    """
    login: dict[str, Any] = {}

    async def wait_for_progress(client: Client) -> bool:
        before = login.get("outdated_apps")

        async def look() -> bool:
            login.update(await client.get(f"/databases/{path_part(name)}/login"))
            return login["outdated_apps"] != before or bool(login["stuck_apps"])

        await poll_until(look, timeout_s)
        return bool(login.get("outdated_apps") != before)

    while connection.run(wait_for_progress) and login["outdated_apps"] and not login["stuck_apps"]:
        pass
    if stuck := login.get("stuck_apps"):
        raise click.ClickException(
            f"the password was saved, but these apps keep an older one: {', '.join(stuck)}."
            f" `hivemind stack info {login['namespace']}` shows why; repeat this command after the fix"
        )
    if outdated := login.get("outdated_apps", [name]):
        raise click.ClickException(f"timed out; the cluster still gives the new password to {', '.join(outdated)}")
