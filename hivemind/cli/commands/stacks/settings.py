"""Shared helpers for CLI commands that change a stack's settings and wait for the resulting deploy."""

from collections.abc import Mapping
from typing import Any

import click

from hivemind.cli.commands.stacks import deploys
from hivemind.cli.connection.session import Session
from hivemind.client.address import path_part
from hivemind.client.errors import ApiError
from hivemind.deploying.compose_files import has_project_in_working_dir, resolve_stack_name
from hivemind.deploying.submission import DeployMode, SubmittedDeploy
from hivemind.terminal.notes_and_exit_codes import print_note, warn
lazy from hivemind.progress.stack_progress import exit_if_deploy_unsuccessful, follow_deploy

STACK_OPTION = click.option(
    "--stack", metavar="NAME", help="Stack (default: --namespace, or the current compose project)."
)


def resolve_target_stack(session: Session, stack: str | None) -> str:
    if stack is not None:
        return resolve_stack_name(stack)
    if not session.namespace_by_flag and has_project_in_working_dir():
        return resolve_stack_name(".")
    if session.namespace is None:
        raise click.UsageError("this directory has no compose file; name the stack with --stack")
    return session.namespace


def fetch_stack_settings(session: Session, stack: str) -> dict[str, Any]:
    return dict(session.ask(lambda client: client.get(f"/stacks/{path_part(stack)}/settings")))


def submit_stack_settings_change(
    session: Session, stack: str, changes: Mapping[str, Any], *, detach: bool, timeout: float
) -> None:
    """Submit changes to a stack's settings, and exit with an error if the resulting deploy fails.

    Unless `detach` is set, wait for any deploy in progress before submitting, and then wait for the new deploy.
    """
    path, body = f"/stacks/{path_part(stack)}/settings", {**changes, "timeout": timeout}

    def send() -> dict[str, Any]:
        with deploys.warn_if_submission_interrupted(session, stack):
            return dict(session.ask(lambda client: client.patch(path, body)))

    try:
        response = send()
    except ApiError as error:
        if detach or error.status != 409 or not _wait_for_deploy_in_progress(session, stack, timeout):
            raise
        response = send()
    for text in response["warnings"]:
        warn(text)
    mode = DeployMode(watched=not detach, timeout_s=timeout)
    if response["deploy"] is not None:
        response = deploys.await_deploy_if_requested(session, SubmittedDeploy(stack, response), mode)
    elif "build" in changes and session.output == "table":
        print_note(f"Saved the build settings of stack {stack}.")
    if response["objects"] or session.output != "table":
        deploys.show_deploy_changes(session, response, mode)


def _wait_for_deploy_in_progress(session: Session, stack: str, timeout_s: float) -> bool:
    """Wait for the stack's deploy in progress, if any. Return whether there was one."""
    try:
        deploy = session.ask(lambda client: client.get(f"/stacks/{path_part(stack)}")).get("last_deploy")
    except ApiError as error:
        if error.status == 404:
            return False
        raise
    if deploy is None or deploy["status"] not in ("queued", "applying", "finishing", "rolling_back"):
        return False
    print_note(f"Waiting for deploy {deploy['number']} of stack {stack} to end.")
    with exit_if_deploy_unsuccessful():
        follow_deploy(session.with_namespace(stack), stack, deploy["number"], timeout_s)
    return True
