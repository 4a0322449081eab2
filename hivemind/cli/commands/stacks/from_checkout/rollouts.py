"""Waits for the apps of a deploy, and takes back the rollouts that do not become healthy."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

import click

from hivemind.cli.commands.stacks.stack import wait_for
from hivemind.cli.connection.session import Session
from hivemind.cli.waits.deployment_progress import undo_deployment
from hivemind.cli.waits.rollout_progress import wait_for_rollout

READY_S = 600.0
"""How long replicas and hooks may take. Rollouts have the deadlines of their strategies, and may wait for a user."""


def wait_until_healthy(session: Session, changes: Sequence[dict[str, Any]]) -> None:
    """Wait for each of the objects in a deploy's answer. Raises click.ClickException, which names the failed apps."""
    failures: list[str] = []
    # Rollouts first: each has its verdict, and is undone if need be, before a new app can take all of READY_S.
    for change in sorted(changes, key=lambda change: not change.get("deployment_id")):
        deployment_id = change.get("deployment_id")
        if failures and not deployment_id:
            break
        try:
            if deployment_id:
                wait_for_rollout(session, deployment_id, math.inf)
            wait_for(session, change, READY_S)
        except SystemExit:
            # The wait has printed the details.
            failures.append(_take_back(session, change["name"], deployment_id))
    if failures:
        raise click.ClickException("; ".join(failures))


def _take_back(session: Session, app: str, deployment_id: str | None) -> str:
    """Undo a rollout that has stopped halfway. Returns what has become of the app."""
    if not deployment_id:
        return f"{app} does not become healthy"
    undo_deployment(session, deployment_id)
    status = session.ask(lambda client: client.get(f"/deployments/{deployment_id}/status"))
    if status["status"] == "completed":
        return f"{app} does not stay healthy after its update"
    outcome = "was rolled back" if status["status"] == "rolled_back" else "has failed"
    return f"the update of {app} {outcome}: {status['message']}"
