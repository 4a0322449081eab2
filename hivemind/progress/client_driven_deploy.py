"""Coordinate a stack deploy from the client, for clusters below feature level 6.

Such a cluster cannot finish or roll back a deploy automatically.
"""

import math
from collections.abc import Sequence
from typing import Any

import click
from msgspec import Struct

from hivemind.client.address import path_part
from hivemind.client.errors import ApiError
from hivemind.deploying.errors import DeployError
from hivemind.deploying.submission import SubmittedDeploy
from hivemind.progress.connection import OutputConnection
from hivemind.progress.deploy_changes import wait_for_app_change
from hivemind.progress.deployment_progress import roll_back_deployment
from hivemind.progress.job_run_progress import wait_for_newest_run
from hivemind.progress.polling import Undecided
from hivemind.progress.rollout_progress import wait_for_rollout
from hivemind.terminal.notes_and_exit_codes import ExitCode, print_note, warn

_UNATTENDED_TIMEOUT_S = 600.0
"""How long replicas may take to start in a deploy triggered by a Git push.

The cluster sets no deadline for them.
"""


class _Failed(DeployError):
    def __init__(self, reasons: dict[str, str]) -> None:
        super().__init__("; ".join(reasons.values()))
        self.names = list(reasons)


class TwoStageDeploy(Struct, frozen=True):
    """A two-stage deploy whose first stage has been applied.

    Attributes:
        connection: a connection in the stack's namespace.
        timeout_s: the timeout for each service. It is None for a Git push, where no user can decide about slow or
            paused apps, so they count as failed.
    """

    connection: OutputConnection
    submission: SubmittedDeploy
    timeout_s: float | None

    def complete_or_roll_back(self) -> None:
        """Wait for the services, and then send the last stage or roll back.

        Raises DeployError or ClientError, or Undecided on a timeout.
        """
        first, send_last = self.submission.response, self.submission.finish
        deferred = [each["name"] for each in first.get("deferred", ())]
        try:
            self._wait_for_services(first["objects"])
            if deferred and send_last is not None:
                try:
                    last, deferred = send_last(), []
                except ApiError as error:
                    if error.status == 409:
                        self._roll_back_stack([])
                    raise
                self._wait_for_services([each for each in last["objects"] if each["change"] != "none"])
        except (_Failed, Undecided) as failure:
            if not (isinstance(failure, _Failed) and self._roll_back_stack(failure.names)) and deferred:
                print_note(
                    f"note: the deletion of services, or the move of ports and domains, is still pending for"
                    f" {', '.join(deferred)}. Deploy again to finish, or run `hivemind stack rollback"
                    f" {self.submission.stack}`."
                )
            raise

    def _wait_for_services(self, changes: Sequence[dict[str, Any]]) -> None:
        failures, is_attended = dict[str, str](), self.timeout_s is not None
        # Wait for rollouts first, so that each reaches its result and none is interrupted in the middle of a migration.
        for change in sorted(changes, key=lambda change: (not change.get("deployment_id"), change["change"] == "none")):
            name, deployment_id = change["name"], change.get("deployment_id")
            if failures and not deployment_id:
                break
            try:
                if deployment_id and not is_attended:
                    wait_for_rollout(self.connection, deployment_id, math.inf)
                wait_for_app_change(
                    self.connection, change, _UNATTENDED_TIMEOUT_S if self.timeout_s is None else self.timeout_s
                )
            except SystemExit as ending:
                if (isinstance(ending, Undecided) and is_attended and not failures) or ending.code != ExitCode.GENERAL:
                    raise
                failures[name] = self._roll_back_app(name, deployment_id)
        if failures:
            raise _Failed(failures)
        jobs = (each["name"] for each in changes if each["kind"] == "job" and each["change"] != "delete")
        for name in () if is_attended else dict.fromkeys(jobs):
            self._wait_for_job(name)

    def _wait_for_job(self, name: str) -> None:
        job = self.connection.ask(lambda client: client.get(f"/jobs/{path_part(name)}"))
        if job["schedule"] is None and job["last_run_id"] is not None:
            try:
                wait_for_newest_run(self.connection, name, math.inf)
            except click.ClickException as error:
                raise _Failed({name: f"job {name}: {error.format_message()}"}) from None

    def _roll_back_app(self, app: str, deployment_id: str | None) -> str:
        """Roll back an app's unfinished rollout, and return why the app failed."""
        if not deployment_id:
            return f"{app} does not become healthy"
        roll_back_deployment(self.connection, deployment_id)
        status = self.connection.ask(lambda client: client.get(f"/deployments/{deployment_id}/status"))
        if status["status"] == "completed":
            return f"{app} does not stay healthy after its update"
        outcome = "was rolled back" if status["status"] == "rolled_back" else "has failed"
        return f"the update of {app} {outcome}: {status['message']}"

    def _roll_back_stack(self, failed: Sequence[str]) -> bool:
        """Roll back the stack, and return whether that happened.

        Errors are printed rather than raised, so that they do not hide the original failure.
        """
        stack, first = self.submission.stack, self.submission.response
        if self.timeout_s is not None and not first.get("checkpoint"):
            return False
        body = {"checkpoint": first.get("checkpoint"), "failed": failed}
        try:
            response = self.connection.ask(lambda client: client.post(f"/stacks/{path_part(stack)}/revert", body))
            if not response["objects"] and not response["warnings"]:
                return False
            for text in [*response["warnings"], *self.submission.warn_of_irreversible_volume_edits()]:
                warn(text)
            self._wait_for_services(response["objects"])
        except (ApiError, _Failed) as error:
            warn(f"the rollback of stack {stack} has failed: {error}")
            return False
        click.echo(f"Rolled back stack {stack} to the previous deploy.", err=True)
        return True
