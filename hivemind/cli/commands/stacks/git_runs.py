"""Follows the pipeline run that builds and deploys a git stack."""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING, Any

import click

from hivemind.cli.commands.apps.pipeline import print_run_or_history_log, report_run_result
from hivemind.cli.connection.session import Session
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.deploying.deploy_status import FailureCause, NextStep, make_deploys_api_path
from hivemind.progress.next_steps import print_next_steps
from hivemind.progress.root_cause import print_next_step
from hivemind.terminal.notes_and_exit_codes import ExitCode

if TYPE_CHECKING:
    from hivemind.client import Client

_CHANGES_HEADER = re.compile(r"(deploy: )?CHANGE +KIND +NAME")
"""Matches the first line that a run logs after it has submitted its deploy."""


def follow_stack_run(session: Session, stack: str, run_id: str) -> None:
    """Print the run's log until it ends, and exit 1 unless it succeeds. `session` is in the stack's namespace.

    On a terminal, print only the build log, and then show the same progress display as for a deploy of local files.
    """
    # Imported lazily: it is slow to import, and most stack commands do not wait.
    from hivemind.terminal.status_lines import can_stderr_redraw_lines

    path, to_stderr = f"/cicd/pipelines/{path_part(stack)}/runs/{path_part(run_id)}", session.output != "table"
    numbers: list[int] = []

    async def has_submitted(client: Client, line: str) -> bool:
        if _CHANGES_HEADER.match(line):
            deploys = (await client.get(make_deploys_api_path(stack)))["deploys"]
            numbers.extend(each["number"] for each in deploys if each["source"]["run_id"] == run_id)
        return bool(numbers)

    print_run_or_history_log(
        session, path, follow=True, to_stderr=to_stderr, stops_at=has_submitted if can_stderr_redraw_lines() else None
    )
    if numbers:
        _follow_deploy_and_await_run(session, stack, numbers[0], path)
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


def _follow_deploy_and_await_run(session: Session, stack: str, number: int, run_path: str) -> None:
    """Show the progress of the run's deploy, and wait for the run, which may still have to run a chart's hooks."""
    from hivemind.progress.polling import poll_until
    from hivemind.progress.stack_progress import (
        DeployUnsuccessful,
        follow_deploy,
        print_result_and_require_success,
        print_stack_urls,
    )

    run: dict[str, Any] = {}

    async def wait_for_run(client: Client) -> None:
        async def has_ended() -> bool:
            run.update(await client.get(run_path))
            return run["status"] not in ("pending", "running")

        await poll_until(has_ended)

    try:
        deploy = follow_deploy(session, stack, number, math.inf)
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
