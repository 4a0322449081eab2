"""Shows the progress of each service during a stack deploy.

In a pipe, a new line is printed for each change. At a terminal, each service has one line that is updated in place, if
the node is too old to report the deploy's steps.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import click

from hivemind.deploying.deploy_status import ObjectChange, ServiceProgress, StackDeploy
from hivemind.terminal.control_escaping import escape_control_sequences
from hivemind.terminal.notes_and_exit_codes import warn
from hivemind.terminal.status_lines import DrawStatusLines, Mark, StatusLine, can_stderr_redraw_lines, show_status_lines

_STAGES = {
    "queued": "queued",
    "finishing": "removing old services, and moving their ports and domains",
    "rolling_back": "rolling back",
}
_ADOPTION_STAGES = {"queued": "", "finishing": "switching the traffic to the stack"}
_MARKS: dict[str, Mark] = {"ready": "good", "failed": "bad", "paused": "quiet"}
_SERVICES = ("app", "job")
_DONE = {"create": "created", "update": "updated", "delete": "deleted"}
_BRIEF_STEPS = re.compile(r"(starting|stopping|restarting|updating|deployment \w+)( \(.*\))?")
"""Matches the brief steps before and after a rollout. They are skipped once anything was printed for the service."""
_EXIT = re.compile(r"(?:^|(?<=; ))exited with code [1-9]\d*")
_NUMBER = re.compile(r"(\d+ of \d+)|\d+")
_COUNTS = re.compile(r"\d+ of \d+")
_DEADLINE = re.compile(r"(waiting up to|awaited until) \d")
"""Matches a clause about a deadline, which is printed only together with a preceding clause."""
_MAX_NAMED = 3


class ServiceStatusDisplay:
    """Displays a status line for each service of a deploy. `draw` is None if standard error is not a terminal."""

    def __init__(self, draw: DrawStatusLines | None) -> None:
        self._draw = draw
        self._lines: dict[tuple[str, str], StatusLine] = {}
        self._footer = ""
        self._printed: dict[str, set[str]] = {}

    def show_deploy(self, deploy: StackDeploy) -> None:
        """Show the deploy's stage and services. The reason of a failure is left to the final report."""
        self._show_stage(deploy)
        verdicts = _list_failed_or_blocked_lines(deploy)
        for service in deploy.services:
            if service.name not in verdicts:
                self._set_line(service.kind, _make_service_status_line(service))
        kinds = {each.name: each.kind for each in deploy.changes if each.kind in _SERVICES}
        for name, line in verdicts.items():
            self._set_line(kinds.get(name, "app"), line)
        self._redraw()
        for text in deploy.warnings:
            warn(text)

    def show_final_app_status(self, app: Mapping[str, Any]) -> None:
        """Set an app's final line from the app itself, because a finished deploy no longer reports its services."""
        ready = app["replicas"] if app["status"] == "completed" else app["running_replicas"]
        word = app["status"] if app["replicas"] else "stopped"
        mark: Mark = "good" if word in ("running", "completed", "stopped") else "quiet"
        self._set_line("app", StatusLine(app["name"], mark, _append_replica_counts(word, ready, app["replicas"])))

    def show_final_state(self, deploy: StackDeploy) -> None:
        """At a terminal, show each service's final state, and the other changes of a successful deploy."""
        if self._draw is None:
            return
        verdicts, changed = (
            _list_failed_or_blocked_lines(deploy),
            {each.name for each in deploy.changes if each.change != "none"},
        )
        for key, line in self._lines.items():
            if line.name in verdicts:
                continue
            if deploy.status == "rolled_back" and line.name in changed:
                self._lines[key] = StatusLine(line.name, "quiet", "rolled back")
            elif line.mark == "busy" and deploy.status == "succeeded":
                self._lines[key] = StatusLine(line.name, "good", "completed" if key[0] == "job" else "ready")
            elif line.mark == "busy":
                self._lines[key] = StatusLine(line.name, "quiet", "not finished")
        for each in deploy.changes if deploy.status == "succeeded" else ():
            if each.kind in _SERVICES and each.change in _DONE and (each.kind, each.name) not in self._lines:
                self._lines[each.kind, each.name] = StatusLine(each.name, "good", _DONE[each.change])
        others = [each for each in deploy.changes if each.kind not in _SERVICES]
        self._footer = describe_other_changes(others) if deploy.status == "succeeded" else ""
        self._redraw()

    def _show_stage(self, deploy: StackDeploy) -> None:
        stage = describe_stage(deploy)
        self._footer = stage and f"deploy {deploy.number}: {stage}"
        printed = self._printed.setdefault("", set())
        if self._draw is None and not any(each.startswith(self._footer) for each in (*printed, "")):
            printed.add(self._footer)
            click.echo(escape_control_sequences(self._footer), err=True)

    def _set_line(self, kind: str, line: StatusLine) -> None:
        self._lines[kind, line.name] = line
        # The final report names the services that have failed.
        if self._draw is None and line.mark != "bad":
            self._print_new_clauses(line)

    def _print_new_clauses(self, line: StatusLine) -> None:
        """Print the clauses of a status line that have not been printed yet.

        A clause that differs only in a number is not printed again, unless that number is the count of ready replicas.
        """
        printed, news = self._printed.setdefault(line.name, set()), list[str]()
        # If a crash makes the deploy fail, the final report has the exit code.
        for clause in _EXIT.sub("crashed", line.text).split("; "):
            key = "watching" if clause.startswith("watching ") else _NUMBER.sub(r"\1", clause)
            is_minor = (printed and _BRIEF_STEPS.fullmatch(clause)) or (not news and _DEADLINE.match(clause))
            if key not in printed and not is_minor:
                news.append(clause)
            printed.add(key)
        if news:
            click.echo(escape_control_sequences(f"{line.name}: {'; '.join(news)}"), err=True)

    def _redraw(self) -> None:
        if self._draw is not None:
            self._draw(list(self._lines.values()), self._footer)


@contextmanager
def open_service_status_display() -> Iterator[ServiceStatusDisplay]:
    if not can_stderr_redraw_lines():
        yield ServiceStatusDisplay(None)
        return
    with show_status_lines() as draw:
        yield ServiceStatusDisplay(draw)


def describe_stage(deploy: StackDeploy) -> str:
    """Describe what a deploy does apart from waiting for its services, or return ""."""
    stage = _STAGES.get(deploy.status, "")
    if deploy.adoption is not None:
        stage = _ADOPTION_STAGES.get(deploy.status, stage)
    # While the deploy waits for its services, their status lines show that. Otherwise the deploy's message gives
    # the reason for the wait.
    is_waiting = not deploy.is_final and deploy.cause is None
    if is_waiting and all(each.state == "ready" for each in deploy.services):
        stage = ": ".join(filter(None, (stage, deploy.message)))
    return stage


def lowercase_first_letter(text: str) -> str:
    return text[:1].lower() + text[1:] if text[1:2].islower() else text


def _make_service_status_line(service: ServiceProgress) -> StatusLine:
    if service.state == "failed":
        return StatusLine(service.name, "bad", "failed")
    text = lowercase_first_letter(service.message)
    # The message of a rollout or of a wait has its own counts, and a single replica that is not ready needs none.
    is_counted = _COUNTS.search(text) or (service.state == "waiting" and service.deployment_id is not None)
    if not is_counted and (service.ready, service.wanted) != (0, 1):
        text = _append_replica_counts(text, service.ready, service.wanted)
    return StatusLine(service.name, _MARKS.get(service.state, "busy"), text)


def _append_replica_counts(text: str, ready: int, wanted: int) -> str:
    """Append the replica counts, as in ``(1 of 3)``, to `text`.

    The counts are omitted while an app is being scaled down, because it then has more ready replicas than desired,
    which says nothing about progress.
    """
    return f"{text} ({ready} of {wanted})" if wanted and ready <= wanted else text


def _list_failed_or_blocked_lines(deploy: StackDeploy) -> dict[str, StatusLine]:
    """Return the lines of the services that have failed or are blocked, by name."""
    if (cause := deploy.cause) is None or cause.service is None:
        return {}
    failed = (StatusLine(name, "bad", "failed") for name in (cause.service, *cause.also_failed))
    blocked = (StatusLine(name, "quiet", f"blocked by {cause.service}") for name in cause.blocked)
    return {line.name: line for line in (*failed, *blocked)}


def describe_other_changes(changes: Sequence[ObjectChange]) -> str:
    """Return a text such as ``created volume data, updated config-file nginx.conf``."""
    texts = [f"{_DONE[each.change]} {each.kind} {each.name}" for each in changes if each.change in _DONE]
    more = f" and {len(texts) - _MAX_NAMED} more" if len(texts) > _MAX_NAMED else ""
    return ", ".join(texts[:_MAX_NAMED]) + more
