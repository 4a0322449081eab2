"""Wait for a stack deploy, and print its progress and its result."""

import math
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import click
import trio
from msgspec.structs import replace

from consensus.model.failure_advice import suggest_fix_after_rollback, suggest_remedy
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.errors import ApiError, ClientError, ServerUnreachable
from hivemind.deploying.deploy_status import DeployFailure, FailedReplica, StackDeploy, make_deploys_api_path
from hivemind.deploying.errors import DeployError
from hivemind.deploying.submission import SubmittedDeploy
from hivemind.deploying.watch import watch_deploy
from hivemind.progress.app_progress import warn_if_app_with_domain_exited
from hivemind.progress.connection import OutputConnection
from hivemind.progress.deploy_steps import DeployStepDisplay
from hivemind.progress.diagnosis import print_app_diagnosis
from hivemind.progress.events import print_event
from hivemind.progress.next_steps import print_next_steps
from hivemind.progress.root_cause import print_failure_details, print_next_step
from hivemind.progress.service_status_lines import lowercase_first_letter, open_service_status_display
from hivemind.progress.silent_node import run_noting_silence
from hivemind.system.exception_groups import first_error
from hivemind.terminal.notes_and_exit_codes import ExitCode, exit_with_note_on_ctrl_c, print_note, warn
from hivemind.terminal.status_lines import can_stderr_redraw_lines
from hivemind.terminal.step_list import show_step_list
lazy from hivemind.client import Client
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.progress.client_driven_deploy import TwoStageDeploy

_MAX_URLS = 3
_MAX_EXPLAINED_SERVICES = 3
"""The maximum number of services to diagnose after a timeout. The others are usually waiting for these."""


class DeployUnsuccessful(DeployError):
    """A deploy failed, was superseded, or did not finish. The details have already been printed."""

    def __init__(self, reason: str, exit_code: ExitCode = ExitCode.GENERAL) -> None:
        super().__init__(reason)
        self.exit_code = exit_code


def wait_for_submitted_deploy(
    connection: OutputConnection, submission: SubmittedDeploy, timeout_s: float | None
) -> StackDeploy | None:
    """Wait for a submitted deploy to succeed, and return it, or None on a cluster below feature level 6.

    `timeout_s` is the maximum wait without progress. It is None for a Git push, which only the cluster's deadlines
    limit. Raises DeployUnsuccessful or ClientError.
    """
    own = connection.with_namespace(submission.stack)
    if submission.number is not None:
        limit_s = math.inf if timeout_s is None else timeout_s
        deploy = follow_deploy(own, submission.stack, submission.number, limit_s)
        print_result_and_require_success(submission.stack, deploy, submission.warn_of_irreversible_volume_edits())
        print_stack_urls(own, submission.stack)
        return deploy
    try:
        TwoStageDeploy(own, submission, timeout_s).complete_or_roll_back()
    except DeployError as error:
        raise DeployUnsuccessful(str(error)) from None
    return None


@contextmanager
def exit_if_deploy_unsuccessful() -> Iterator[None]:
    """If the block raises DeployUnsuccessful, exit with its exit code."""
    try:
        yield
    except DeployUnsuccessful as failure:
        sys.exit(failure.exit_code)


def describe_how_to_resume_or_cancel(stack: str, number: int) -> str:
    """Return a message on how to resume watching an in-progress deploy, and how to cancel it."""
    return (
        f"Deploy {number} continues in the cluster. `hivemind stack wait {stack} --deploy {number}` resumes watching,"
        f" and `hivemind stack cancel {stack} --deploy {number}` cancels it."
    )


def follow_deploy(
    connection: OutputConnection, stack: str, number: int, timeout_s: float, notes: Mapping[str, str] = {}
) -> StackDeploy:
    """Print a deploy's progress until it ends, and return it. `connection` must be in the stack's namespace.

    `notes` has remarks on the steps of its build. Raises DeployUnsuccessful if the deploy is paused or makes no
    progress for `timeout_s`. Also raises ClientError.
    """
    next_steps = describe_how_to_resume_or_cancel(stack, number)
    with exit_with_note_on_ctrl_c(f"Stopped watching. {next_steps}"):
        try:
            if _has_steps_to_show(connection, stack, number):
                deploy, apps = _watch_steps(connection, stack, number, timeout_s, notes)
            else:
                deploy, apps = _watch_services(connection, stack, number, timeout_s)
        except ClientError as error:
            if not (isinstance(error, ApiError) and error.status == 404):
                print_note(f"Stopped watching. {next_steps}")
            raise
        # Print the apps' warnings now, because the cluster learns an image's volumes only once it runs.
        for app in apps if connection.output == "table" else ():
            for text in app.get("warnings", ()) if app["replicas"] else ():
                warn(text)
        if deploy.is_final:
            return deploy
        try:
            reason = (
                _explain_pause(connection, deploy) if deploy.paused_services else _explain_timeout(connection, deploy)
            )
        finally:
            print_note(next_steps)
    raise DeployUnsuccessful(reason)


def _has_steps_to_show(connection: OutputConnection, stack: str, number: int) -> bool:
    if not can_stderr_redraw_lines():
        return False
    try:
        return "steps" in connection.ask(lambda client: client.get(make_deploys_api_path(stack, number)))
    except ApiError, ServerUnreachable:
        # The watch waits out an outage, and reports any other error.
        return False


def _watch_steps(
    connection: OutputConnection, stack: str, number: int, timeout_s: float, notes: Mapping[str, str]
) -> tuple[StackDeploy, list[dict[str, Any]]]:
    """Show a deploy as a list of steps. Returns its last state, and its apps if it has succeeded."""

    async def watch(client: Client) -> StackDeploy:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(steps.follow_logs, client)
                found = await watch_deploy(
                    client, stack, number, on_change=steps.show_deploy, report=print_event, timeout_s=timeout_s
                )
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as errors:
            raise first_error(errors) from None
        return found

    with show_step_list() as draw:
        steps = DeployStepDisplay(draw, notes)
        try:
            deploy = connection.run(lambda client: run_noting_silence(client, partial(watch, client)))
        finally:
            steps.finish()
    apps = connection.ask(partial(_fetch_deployed_apps, deploy)) if deploy.current else []
    for text in (text for app in apps for text in warn_if_app_with_domain_exited(app)):
        warn(text)
    return deploy, apps


def _watch_services(
    connection: OutputConnection, stack: str, number: int, timeout_s: float
) -> tuple[StackDeploy, list[dict[str, Any]]]:
    """Show the status of each service of a deploy. Returns its last state, and its apps if it has succeeded."""
    with open_service_status_display() as lines:
        watch = partial(watch_deploy, on_change=lines.show_deploy, report=print_event)
        deploy = connection.run(lambda client: watch(client, stack, number, timeout_s=timeout_s))
        apps = connection.ask(partial(_fetch_deployed_apps, deploy)) if deploy.current else []
        for app in apps:
            lines.show_final_app_status(app)
            for text in warn_if_app_with_domain_exited(app):
                warn(text)
        lines.show_final_state(deploy)
    return deploy, apps


def print_result_and_require_success(stack: str, deploy: StackDeploy, kept_edits: Sequence[str] = ()) -> None:
    """Print the result of a finished deploy, and raise DeployUnsuccessful unless it succeeded.

    `kept_edits` are warnings to print if the deploy was rolled back.
    """
    subject = f"deploy {deploy.number} of stack {stack}"
    if deploy.status == "succeeded":
        click.echo(f"Deploy {deploy.number} of stack {stack} succeeded.", err=True)
        if deploy.adoption is not None:
            print_note(
                "The compose project is stopped, and no longer starts at boot. Disable any systemd unit, cron job or"
                " script that runs `docker compose up`. After checking the site, run `docker compose down` in its"
                " folder, which keeps its data."
            )
        if deploy.outage:
            print_note(deploy.outage)
        print_next_steps(deploy.next_steps)
        return
    if deploy.status == "superseded":
        reason = f"{subject} was {deploy.message}"
        click.echo(f"hivemind: {reason}. `hivemind stack wait {stack}` watches the newest deploy.", err=True)
        raise DeployUnsuccessful(reason, ExitCode.CONFLICT)
    if (cause := deploy.cause) is not None:
        reason = "; ".join(filter(None, (cause.message, cause.details)))
        print_note(f"hivemind: {subject} failed: {reason}")
        print_failure_details(stack, cause)
    else:
        _print_failures(stack, deploy)
    if deploy.adoption is not None and deploy.adoption.stage == "switched":
        click.echo("The stack has taken the traffic, so the compose project stays stopped.", err=True)
    elif deploy.adoption is not None and deploy.status == "rolled_back":
        click.echo(f"Compose project {stack} runs as before. The volumes of the stack are kept.", err=True)
        if deploy.failures:
            click.echo("Published ports open only when all services are up, so no service may need one.", err=True)
    elif deploy.status == "rolled_back":
        for text in kept_edits:
            warn(text)
        if cause is None:
            click.echo(f"Rolled back stack {stack} to the previous deploy.", err=True)
    if cause is not None:
        print_next_step(stack, cause if deploy.adoption is None else replace(cause, outcome=""))
    # The report of a failure must stay short. `stack info` lists the alternatives, too.
    print_next_steps([each for each in deploy.next_steps if not each.is_alternative])
    raise DeployUnsuccessful(deploy.message)


def print_stack_urls(connection: OutputConnection, stack: str) -> None:
    """At a terminal, print the URLs of a stack after a successful deploy. An error here does not fail the deploy."""
    if not can_stderr_redraw_lines():
        return
    try:
        urls = connection.ask(lambda client: client.get(f"/stacks/{path_part(stack)}")).get("urls", [])
    except (ApiError, ServerUnreachable) as error:
        warn(f"the URL of stack {stack} could not be read: {error}")
        return
    for url in urls[:_MAX_URLS]:
        click.echo(url, err=True)


def _explain_pause(connection: OutputConnection, deploy: StackDeploy) -> str:
    service = deploy.paused_services[0]
    reason = f"the update of {service.name} ({service.deployment_id}) is paused: {service.message}"
    click.echo(f"hivemind: {reason}", err=True)
    status = connection.ask(lambda client: client.get(f"/deployments/{service.deployment_id}/status"))
    _print_failed_replicas(typed(status["failed_replicas"], list[FailedReplica]))
    print_note(f"`hivemind deployment promote {service.deployment_id}` resumes the update.")
    return reason


def _explain_timeout(connection: OutputConnection, deploy: StackDeploy) -> str:
    waiting = [each for each in deploy.services if each.state != "ready"]
    details = "; ".join(f"{each.name}: {lowercase_first_letter(each.message)}" for each in waiting) or deploy.message
    reason = f"deploy {deploy.number} has made no progress within --timeout: {details}"
    click.echo(f"hivemind: {reason}", err=True)
    for service in [each for each in waiting if each.kind == "app"][:_MAX_EXPLAINED_SERVICES]:
        print_app_diagnosis(connection, service.name)
    return reason


def _print_failures(stack: str, deploy: StackDeploy) -> None:
    """Print the failures of a deploy from a node before version 0.8.0, which does not report a root cause."""
    click.echo(f"hivemind: deploy {deploy.number} of stack {stack} failed: {deploy.message}", err=True)
    # Deduplicate, because all services that wait for a failed migration report the same replica.
    _print_failed_replicas(
        list({each.container_id: each for it in deploy.failures for each in it.failed_replicas}.values())
    )
    if advice := _suggest_next_step(stack, deploy):
        click.echo(f"Next: {advice}", err=True)


def _print_failed_replicas(replicas: Sequence[FailedReplica]) -> None:
    for replica in replicas:
        click.echo(f"\n{replica.container_id} on {replica.node_id}: {replica.message}", err=True)
        click.echo(replica.logs, nl=False, err=True)
        click.echo(f"Full logs: hivemind container logs {replica.container_id}", err=True)


def _suggest_next_step(stack: str, deploy: StackDeploy) -> str:
    if not deploy.failures:
        return ""
    if (
        deploy.status == "failed"
        and deploy.adoption is None
        and (deploy.rollback_changes or deploy.source.kind == "rollback")
    ):
        return (
            f"if the data was migrated, run `hivemind stack rollback {stack} --with-data`, which needs a snapshot or"
            " a backup. Otherwise, fix the cause and deploy again."
        )
    if advice := next((each.advice for each in deploy.failures if each.advice), ""):
        return advice
    failure: DeployFailure = deploy.failures[0]
    reason, logs = next(((each.message, each.logs) for each in failure.failed_replicas), (failure.message, ""))
    if deploy.status == "rolled_back" or failure.deployment_id:
        return suggest_fix_after_rollback(reason)
    return suggest_remedy(f"{failure.name} -n {stack}", reason, logs)


async def _fetch_deployed_apps(deploy: StackDeploy, client: AsyncRequests) -> list[dict[str, Any]]:
    """Fetch the apps of a successful deploy.

    Errors only cause a warning, since the deploy has already succeeded.
    """
    apps = []
    for name in (each.name for each in deploy.changes if each.kind == "app" and each.change != "delete"):
        try:
            apps.append(await client.get(f"/apps/{path_part(name)}"))
        except (ApiError, ServerUnreachable) as error:
            warn(f"the state of {name} after the deploy could not be read: {error}")
            break
    return apps
