"""Shows a deploy as a list of steps at a terminal, with the live log of the running step."""

import time
from collections.abc import Mapping, Sequence

import trio
from msgspec.structs import replace

from hivemind.client.address import path_part
from hivemind.client.errors import ApiError, ServerUnreachable
from hivemind.deploying.deploy_status import DeployStep, StackDeploy
from hivemind.progress.service_status_lines import describe_other_changes, describe_stage
from hivemind.terminal.notes_and_exit_codes import warn
from hivemind.terminal.status_lines import Mark
from hivemind.terminal.step_list import DrawSteps, StepLine
lazy from hivemind.client import Client

LIVE_LOG_LINES = 6
_LOG_POLL_S = 1.5
_MAX_SERVICES = 6
_MAX_NAMED = 4
_MARKS: dict[str, Mark] = {"running": "busy", "succeeded": "good", "failed": "bad"}


class StepClock:
    """Times the running step by this machine's clock, which may differ from the cluster's."""

    def __init__(self) -> None:
        self._seen_at_s: dict[str | None, float] = {}

    def make_line(self, step: DeployStep, note: str = "") -> StepLine:
        duration_s = step.duration_seconds
        if step.status == "running":
            duration_s = time.monotonic() - self._seen_at_s.setdefault(step.started_at, time.monotonic())
        note = "cancelled" if step.status == "cancelled" else "" if step.status == "pending" else note
        return StepLine(step.name, _MARKS.get(step.status, "quiet"), duration_s, note)


class DeployStepDisplay:
    """Displays the steps of a submitted deploy. `notes` has remarks on the steps of its build, by step name."""

    def __init__(self, draw: DrawSteps, notes: Mapping[str, str]) -> None:
        self._draw = draw
        self._notes = notes
        self._clock = StepClock()
        self._deploy: StackDeploy | None = None
        self._logs: dict[str, list[str]] = {}

    def show_deploy(self, deploy: StackDeploy) -> None:
        self._deploy = deploy
        self._redraw()
        for text in deploy.warnings:
            warn(text)

    async def follow_logs(self, client: Client) -> None:
        """Show the last lines of the running step's containers, until cancelled."""
        while True:
            containers = self._list_containers()
            for container in containers:
                try:
                    tail = LIVE_LOG_LINES // len(containers)
                    text = (await client.get(f"/containers/{path_part(container)}/logs", tail=tail))["logs"]
                except (ApiError, ServerUnreachable) as error:
                    text = f"the log of {container} is unavailable: {error}"
                self._logs[container] = text.splitlines()
                self._redraw()
            await trio.sleep(_LOG_POLL_S)

    def finish(self) -> None:
        """Remove the live log, which would be stale on the screen."""
        self._logs.clear()
        self._redraw()

    def _list_containers(self) -> list[str]:
        return [each for step in (self._deploy.steps if self._deploy else ()) for each in step.containers]

    def _redraw(self) -> None:
        if (deploy := self._deploy) is None:
            return
        notes, lines = {**self._notes, **_make_step_notes(deploy)}, []
        for step in deploy.steps:
            line = self._clock.make_line(step, _blame(deploy, step) or notes.get(step.name, ""))
            if step.status == "running":
                log = [text for each in self._list_containers() for text in self._logs.get(each, ())]
                line = replace(line, details=_describe_progress(deploy), log=log[-LIVE_LOG_LINES:])
            lines.append(line)
        self._draw(lines)


def join_names(names: Sequence[str]) -> str:
    more = f" and {len(names) - _MAX_NAMED} more" if len(names) > _MAX_NAMED else ""
    return ", ".join(names[:_MAX_NAMED]) + more


def _make_step_notes(deploy: StackDeploy) -> dict[str, str]:
    migrations = [each.name for each in deploy.migrations]
    changes = [each for each in deploy.changes if each.change != "none" and each.name not in migrations]
    started = [each for each in changes if each.kind == "app" and each.change != "delete"]
    others = [each for each in changes if each not in started and deploy.status == "succeeded"]
    names = join_names([each.name for each in started])
    made = describe_other_changes([each for each in others if each.change != "delete"])
    deleted = describe_other_changes([each for each in others if each.change == "delete"])
    has_start = any(each.name == "start" for each in deploy.steps)
    notes = {
        "migrate": join_names(migrations),
        "start": "; ".join(filter(None, (names, made))),
        "check": deleted if has_start else "; ".join(filter(None, (deleted, names, made))),
        "deploy": "; ".join(filter(None, (deleted, names, made))),
    }
    return notes | {"fetch": f"commit {deploy.source.commit[:10]}"} if deploy.source.commit else notes


def _blame(deploy: StackDeploy, step: DeployStep) -> str:
    """Return the services that made a step fail, and those that they blocked; "" for other steps."""
    cause = deploy.cause
    if step.status != "failed" or step.name == "rollback" or cause is None or cause.service is None:
        return ""
    blocked = f", which blocked {join_names(cause.blocked)}" * bool(cause.blocked)
    return f"{join_names([cause.service, *cause.also_failed])} failed{blocked}"


def _describe_progress(deploy: StackDeploy) -> list[str]:
    waiting = [each.summary for each in deploy.services if each.state != "ready"]
    more = [f"and {len(waiting) - _MAX_SERVICES} more"] * (len(waiting) > _MAX_SERVICES)
    return [*waiting[:_MAX_SERVICES], *more] or list(filter(None, [describe_stage(deploy)]))
