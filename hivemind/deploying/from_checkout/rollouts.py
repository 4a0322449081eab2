"""Waits for the apps and jobs of a deploy, and takes back the rollouts that do not become healthy."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

import click

from hivemind.client.address import path_part
from hivemind.deploying.changes import wait_for
from hivemind.deploying.connection import Connection
from hivemind.deploying.waits.deployment_progress import undo_deployment
from hivemind.deploying.waits.rollout_progress import wait_for_rollout
from hivemind.deploying.waits.run_progress import wait_for_newest

READY_S = 600.0
"""How long replicas and hooks may take. Rollouts have the deadlines of their strategies, and may wait for a user."""


def wait_until_healthy(connection: Connection, changes: Sequence[dict[str, Any]]) -> None:
    """Wait for each of the objects in a deploy's answer. Raises click.ClickException, which names the failed apps."""
    failures: list[str] = []
    # Rollouts first: each has its verdict, and is undone if need be, before a new app can take all of READY_S.
    for change in sorted(changes, key=lambda change: not change.get("deployment_id")):
        deployment_id = change.get("deployment_id")
        if failures and not deployment_id:
            break
        try:
            if deployment_id:
                wait_for_rollout(connection, deployment_id, math.inf)
            wait_for(connection, change, READY_S)
        except SystemExit:
            # The wait has printed the details.
            failures.append(_take_back(connection, change["name"], deployment_id))
    if failures:
        raise click.ClickException("; ".join(failures))
    for name in dict.fromkeys(each["name"] for each in changes if each["kind"] == "job" and each["change"] != "delete"):
        _wait_for_job(connection, name)


def _wait_for_job(connection: Connection, name: str) -> None:
    """Wait for a job without a schedule, such as a migration. Raises click.ClickException if it fails."""
    job = connection.ask(lambda client: client.get(f"/jobs/{path_part(name)}"))
    if job["schedule"] is None and job["last_run_id"] is not None:
        try:
            wait_for_newest(connection, name, READY_S)
        except click.ClickException as error:
            raise click.ClickException(f"job {name}: {error.format_message()}") from None


def _take_back(connection: Connection, app: str, deployment_id: str | None) -> str:
    """Undo a rollout that has stopped halfway. Returns what has become of the app."""
    if not deployment_id:
        return f"{app} does not become healthy"
    undo_deployment(connection, deployment_id)
    status = connection.ask(lambda client: client.get(f"/deployments/{deployment_id}/status"))
    if status["status"] == "completed":
        return f"{app} does not stay healthy after its update"
    outcome = "was rolled back" if status["status"] == "rolled_back" else "has failed"
    return f"the update of {app} {outcome}: {status['message']}"
