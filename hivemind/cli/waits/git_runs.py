"""Follows the pipeline run that builds and deploys a git stack."""

import math
from collections.abc import Mapping
from typing import Any

import click

from hivemind.cli.connection.session import Session
from hivemind.cli.waits.run_logs import print_run_or_history_log, report_run_result
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.errors import ApiError
from hivemind.deploying.deploy_status import FailureCause, NextStep, make_deploys_api_path
from hivemind.progress.next_steps import print_next_steps
from hivemind.progress.root_cause import print_next_step
from hivemind.terminal.notes_and_exit_codes import ExitCode
lazy from hivemind.client import Client
lazy from hivemind.progress.build_steps import CHANGES_HEADER, can_show_steps, print_last_lines, watch_run_build
lazy from hivemind.progress.polling import poll_until
lazy from hivemind.progress.stack_progress import (
    DeployUnsuccessful,
    follow_deploy,
    print_result_and_require_success,
    print_stack_urls,
)
lazy from hivemind.terminal.status_lines import can_stderr_redraw_lines
lazy from hivemind.terminal.step_list import show_step_list


def follow_stack_run(session: Session, stack: str, run_id: str) -> None:
    """Show a run until it ends, and exit 1 unless it succeeds. `session` is in the stack's namespace.

    A terminal gets a list of steps, and a pipe gets the run's log.
    """
    path, to_stderr = f"/cicd/pipelines/{path_part(stack)}/runs/{path_part(run_id)}", session.output != "table"
    entry_path, notes = f"/stacks/{path_part(stack)}/history/{path_part(run_id)}", dict[str, str]()
    if can_show_steps(session.output) and _has_steps(session, entry_path):
        with show_step_list() as draw:
            build = session.run(lambda client: watch_run_build(client, entry_path, draw))
        print_last_lines(build.last_lines)
        number, notes = build.deploy, build.notes
    else:
        number = _print_run_log(session, stack, run_id, path)
    if number is not None:
        _follow_deploy_and_await_run(session, stack, number, path, notes)
        return
    run = session.ask(lambda client: client.get(path))
    if run["status"] != "failed" or (failure := _fetch_cause_and_steps(session, stack, run_id)) is None:
        report_run_result(run, to_stderr=to_stderr)
        return
    cause, steps = failure
    # The log has shown the last lines, and the whole report of a failed deploy.
    pointer = f"`hivemind stack info {stack}` shows why {cause.service} has failed"
    reason = pointer if cause.service else run["message"].partition("\n")[0]
    click.ClickException(f"run {run_id}: failed: {reason}").show()
    if cause.deploy is None:
        print_next_step(stack, cause)
        print_next_steps(steps)
    raise SystemExit(ExitCode.GENERAL)


def _has_steps(session: Session, entry_path: str) -> bool:
    """Return whether the node reports the steps of a run, which nodes before version 0.9.0 do not."""
    try:
        return "steps" in session.ask(lambda client: client.get(entry_path))
    except ApiError as error:
        if error.status != 404:
            raise
        return False


def _print_run_log(session: Session, stack: str, run_id: str, path: str) -> int | None:
    """Print a run's log. If standard error is a terminal, stop at the submission, and return the deploy's number."""
    numbers: list[int] = []

    async def has_submitted(client: Client, line: str) -> bool:
        if CHANGES_HEADER.match(line):
            deploys = (await client.get(make_deploys_api_path(stack)))["deploys"]
            numbers.extend(each["number"] for each in deploys if each["source"]["run_id"] == run_id)
        return bool(numbers)

    stops_at = has_submitted if can_stderr_redraw_lines() else None
    print_run_or_history_log(session, path, follow=True, to_stderr=session.output != "table", stops_at=stops_at)
    return numbers[0] if numbers else None


def _follow_deploy_and_await_run(
    session: Session, stack: str, number: int, run_path: str, notes: Mapping[str, str]
) -> None:
    """Show the progress of the run's deploy, and wait for the run, which may still have to run a chart's hooks."""
    run: dict[str, Any] = {}

    async def wait_for_run(client: Client) -> None:
        async def has_ended() -> bool:
            run.update(await client.get(run_path))
            return run["status"] not in ("pending", "running")

        await poll_until(has_ended)

    try:
        deploy = follow_deploy(session, stack, number, math.inf, notes)
        session.run(wait_for_run)
        print_result_and_require_success(stack, deploy)
    except DeployUnsuccessful:
        raise SystemExit(ExitCode.GENERAL) from None
    if run["status"] != "success":
        report_run_result(run, to_stderr=True)
    print_stack_urls(session, stack)


def _fetch_cause_and_steps(session: Session, stack: str, run_id: str) -> tuple[FailureCause, list[NextStep]] | None:
    """Return a failed run's root cause and next steps; None if the node is too old for that, or a newer run exists."""
    found = session.ask(lambda client: client.get(f"/stacks/{path_part(stack)}"))
    if not found.get("cause") or found["cause"]["run_id"] != run_id:
        return None
    return typed(found["cause"], FailureCause), typed(found.get("next_steps", []), list[NextStep])
