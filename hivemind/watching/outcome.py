"""Sees a stack's deploy to its end: waits for its apps, and then finishes it, or takes all of it back."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Sequence
from typing import Any

import click
from msgspec import Struct

from hivemind.client.address import path_part
from hivemind.client.errors import ApiError
from hivemind.deploying.errors import DeployError
from hivemind.deploying.project import PendingDeploy
from hivemind.terminal.remarks import Exit, print_remark, warn
from hivemind.watching.changes import wait_for
from hivemind.watching.connection import OutputConnection
from hivemind.watching.deployment_progress import undo_deployment
from hivemind.watching.polling import Undecided
from hivemind.watching.rollout_progress import wait_for_rollout
from hivemind.watching.run_progress import wait_for_newest

Answer = dict[str, Any]


class Failed(DeployError):
    """Apps or jobs of a deploy have failed. The waits have printed the details."""

    def __init__(self, reasons: dict[str, str]) -> None:
        super().__init__("; ".join(reasons.values()))
        self.names = list(reasons)


class Watch(Struct, frozen=True):
    """Waits for a deploy.

    Attributes:
        connection: in the stack's namespace.
        timeout_s: for each app and job.
        is_attended: whether a person waits, who decides about an app that is only slow or paused. Otherwise these count
            as failed, and rollouts have only the deadlines of their strategies.
    """

    connection: OutputConnection
    stack: str
    timeout_s: float
    is_attended: bool

    def conclude(self, pending: PendingDeploy) -> Answer:
        """Return the answer with the changes of both stages, once all apps are healthy.

        Raises:
            Failed: the stack has returned to what it was before, as far as that helps.
            ClientError: a request has failed.
            SystemExit: an attended deploy is undecided, and goes on.
        """
        first = answer = pending.answer
        try:
            self.wait(first["objects"])
            if first.get("deferred") and pending.finish is not None:
                last = self._finish(pending.finish, first)
                answer = {**first, "objects": add_deferred(first), "deferred": []}
                self.wait([each for each in last["objects"] if each["change"] != "none"])
        except Failed as failure:
            if not self._take_back(first, failure.names):
                self._explain_rest(answer)
            raise
        except Undecided:
            self._explain_rest(answer)
            raise
        return answer

    def _finish(self, finish: Callable[[], Answer], first: Answer) -> Answer:
        try:
            return finish()
        except ApiError as error:
            if error.status == 409:
                self._take_back(first, [])
            raise

    def wait(self, changes: Sequence[Answer]) -> None:
        """Wait for each of the objects in an answer. Raises Failed and Undecided."""
        failures: dict[str, str] = {}
        # Rollouts first: each gets its verdict, and none is cut short in the middle of a migration.
        for change in sorted(changes, key=lambda change: (not change.get("deployment_id"), change["change"] == "none")):
            name, deployment_id = change["name"], change.get("deployment_id")
            if failures and not deployment_id:
                break
            try:
                if deployment_id and not self.is_attended:
                    wait_for_rollout(self.connection, deployment_id, math.inf)
                wait_for(self.connection, change, self.timeout_s)
            except SystemExit as ending:
                is_open = isinstance(ending, Undecided) and self.is_attended and not failures
                if is_open or ending.code != Exit.GENERAL:
                    raise
                failures[name] = self._undo(name, deployment_id)
        if failures:
            raise Failed(failures)
        jobs = (each["name"] for each in changes if each["kind"] == "job" and each["change"] != "delete")
        for name in () if self.is_attended else dict.fromkeys(jobs):
            self._wait_for_job(name)

    def _wait_for_job(self, name: str) -> None:
        """Wait for a job without a schedule, such as a migration. Raises Failed."""
        job = self.connection.ask(lambda client: client.get(f"/jobs/{path_part(name)}"))
        if job["schedule"] is None and job["last_run_id"] is not None:
            try:
                wait_for_newest(self.connection, name, self.timeout_s)
            except click.ClickException as error:
                raise Failed({name: f"job {name}: {error.format_message()}"}) from None

    def _undo(self, app: str, deployment_id: str | None) -> str:
        """Undo a rollout that has stopped halfway. Returns what has become of the app."""
        if not deployment_id:
            return f"{app} does not become healthy"
        undo_deployment(self.connection, deployment_id)
        status = self.connection.ask(lambda client: client.get(f"/deployments/{deployment_id}/status"))
        if status["status"] == "completed":
            return f"{app} does not stay healthy after its update"
        outcome = "was rolled back" if status["status"] == "rolled_back" else "has failed"
        return f"the update of {app} {outcome}: {status['message']}"

    def _take_back(self, first: Answer, failed: Sequence[str]) -> bool:
        """Return whether the stack has returned. A failure of that is shown, and does not hide the one before."""
        if self.is_attended and not first.get("checkpoint"):
            return False
        body = {"checkpoint": first.get("checkpoint"), "failed": failed}
        try:
            answer = self.connection.ask(lambda client: client.post(f"/stacks/{path_part(self.stack)}/revert", body))
            if not answer["objects"] and not answer["warnings"]:
                return False
            for text in [*answer["warnings"], *_warn_of_copied_files(first)]:
                warn(text)
            self.wait(answer["objects"])
        except (ApiError, Failed) as error:
            warn(f"stack {self.stack} has not returned to what it was before: {error}")
            return False
        click.echo(f"Stack {self.stack} has returned to what it was before this deploy.", err=True)
        return True

    def _explain_rest(self, answer: Answer) -> None:
        if deferred := answer.get("deferred"):
            rest = ", ".join(
                f"delete {each['name']}"
                if each["change"] == "delete"
                else f"move the ports and domains of {each['name']}"
                for each in deferred
            )
            ways = (
                f"Deploy again to finish, with --detach not to wait; `hivemind stack rollback {self.stack}` goes back"
                if self.is_attended
                else "The next run that succeeds finishes it"
            )
            print_remark(f"note: this waits until all services are healthy: {rest}. {ways}.")


def conclude_or_exit(watch: Watch, pending: PendingDeploy) -> Answer:
    """As `Watch.conclude`, for a command: the waits have said what has failed."""
    try:
        return watch.conclude(pending)
    except Failed:
        sys.exit(Exit.GENERAL)


def add_deferred(answer: Answer) -> list[Answer]:
    """Return the objects of a first stage with the changes of the last."""
    objects = {(each["kind"], each["name"]): each for each in answer["objects"]}
    for each in answer.get("deferred", ()):
        if (key := (each["kind"], each["name"])) not in objects or objects[key]["change"] == "none":
            objects[key] = each
    return list(objects.values())


def _warn_of_copied_files(answer: Answer) -> list[str]:
    copied = [each["name"] for each in answer["objects"] if (each["kind"], each["change"]) == ("volume", "update")]
    return [f"volume {name} keeps the files and settings that this deploy has given it" for name in copied]
