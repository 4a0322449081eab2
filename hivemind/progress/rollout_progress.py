"""Wait for the steps of an app's deployment, and show their progress."""

from collections.abc import Mapping
from typing import Any

import click

from consensus.model.failure_advice import suggest_fix_after_rollback
from consensus.model.legacy_messages import parse_deployment_awaits_field
from hivemind.client import Client
from hivemind.deploying.connection import Connection
from hivemind.progress.polling import Undecided, poll_on_events
from hivemind.terminal.notes_and_exit_codes import ExitCode, exit_with_note_on_ctrl_c
from hivemind.terminal.progress import ProgressBar, show_bar

_UNSUCCESSFUL_STATUSES = {"failed": "failed", "rolled_back": "was rolled back", "paused": "is paused"}
"""Maps each status that ends the wait without success to its description."""
_PROMOTE_FLAGS = {"promotion": "", "winner": " --variant NAME"}
"""Maps the decision that a deployment is waiting for to the flags that `deployment promote` needs."""


def wait_for_rollout(connection: Connection, deployment_id: str, timeout_s: float) -> str:
    """Wait until a deployment is completed, and return its last message.

    Exits with status 1 if it fails, is rolled back or paused, or after `timeout_s`.
    """
    status = f"`hivemind deployment status {deployment_id}` shows it, `hivemind deployment rollback` undoes it"
    with (
        exit_with_note_on_ctrl_c(f"{deployment_id} continues: {status}"),
        show_bar(f"{deployment_id}: starting") as progress,
    ):
        last = connection.run(lambda client: poll_deployment(client, deployment_id, timeout_s, progress))
    if last["status"] != "completed":
        outcome = _UNSUCCESSFUL_STATUSES.get(last["status"], f"is not finished after {timeout_s:g} s")
        subject = f"the update of {last['app_name']} ({deployment_id})" if last.get("app_name") else deployment_id
        click.echo(f"hivemind: {subject} {outcome}: {last['message']}", err=True)
        # Older nodes do not report the failed replicas.
        for replica in last.get("failed_replicas", ()):
            click.echo(f"\n{replica['container_id']} on {replica['node_id']}: {replica['message']}", err=True)
            click.echo(replica["logs"], nl=False, err=True)
            click.echo(f"Full logs: hivemind container logs {replica['container_id']}", err=True)
        if last["status"] == "rolled_back" and last.get("failed_replicas"):
            click.echo(f"Next: {suggest_fix_after_rollback(last['failed_replicas'][0]['message'])}", err=True)
        raise (SystemExit if last["status"] in ("failed", "rolled_back") else Undecided)(ExitCode.GENERAL)
    return str(last["message"])


def wait_for_rollback(connection: Connection, deployment_id: str, timeout_s: float) -> None:
    """Wait until the deployment is rolled back."""
    with show_bar(f"{deployment_id}: rolling back") as progress:
        connection.run(lambda client: poll_deployment(client, deployment_id, timeout_s, progress))


def is_rolling_back(connection: Connection, deployment_id: str) -> bool:
    """Return whether the deployment is being rolled back, or already has been."""
    status = connection.ask(lambda client: client.get(f"/deployments/{deployment_id}/status"))["status"]
    return status in ("rolling_back", "rolled_back")


def _describe_progress(status: Mapping[str, Any]) -> str:
    """Return a line such as ``web: watching all replicas: 2 of 2 new replicas ready``."""
    message = status["message"] or status["status"]
    if message[1:2].islower():
        message = message[0].lower() + message[1:]
    if status["status"] in ("rolling_back", "rolled_back"):
        message = f"{status['status'].replace('_', ' ')}: {message}"
    elif status["status"] == "in_progress" and status["total_steps"] > 1:
        message = f"step {status['current_step']} of {status['total_steps']}: {message}"
    # Older nodes do not report the app's name.
    return f"{status.get('app_name', 'update')}: {message}"


async def poll_deployment(
    client: Client, deployment_id: str, timeout_s: float, progress: ProgressBar
) -> dict[str, Any]:
    status: dict[str, Any] = {"status": "unknown", "message": "no response yet"}

    async def look() -> bool:
        nonlocal status
        status = await client.get(f"/deployments/{deployment_id}/status")
        description = _describe_progress(status)
        awaited = status["awaits"] if "awaits" in status else parse_deployment_awaits_field(status["message"])
        if awaited in _PROMOTE_FLAGS:
            description += f"; `hivemind deployment promote {deployment_id}{_PROMOTE_FLAGS[awaited]}` continues"
        progress.update(status["current_replicas"], status["target_replicas"], description, has_counts=True)
        return status["status"] == "completed" or status["status"] in _UNSUCCESSFUL_STATUSES

    await poll_on_events(client, f"deployment/{deployment_id}", look, timeout_s)
    return status
