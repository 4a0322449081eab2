"""Prints the root cause of a failed deploy or build, and groups the alerts that it caused."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import click

from hivemind.deploying.deploy_status import FailureCause
from hivemind.progress.service_status_lines import lowercase_first_letter
from hivemind.terminal.notes_and_exit_codes import print_note

_MAX_NAMED = 5


def has_root_cause(summary: Mapping[str, Any]) -> bool:
    """Return whether a stack's summary names the cause of a failed deploy or build."""
    return bool(summary.get("entry") and summary.get("reason"))


def describe_stack_status_and_reason(summary: Mapping[str, Any]) -> tuple[str, str]:
    """Return a stack's status and its explanation, for a table. A failure gets the headline and the root cause."""
    if not has_root_cause(summary):
        return summary["status"], summary["message"]
    # The services of a failed first deploy keep the status `deploying`, although no deploy is in progress.
    status = "failed" if summary["status"] == "deploying" else summary["status"]
    return status, f"{lowercase_first_letter(summary['headline']).removesuffix('.')}: {summary['reason']}"


def print_failure_details(stack: str, cause: FailureCause) -> None:
    """Print the last log lines of the first failure, and the other services that have failed."""
    click.echo(cause.logs or "", nl=False, err=True)
    # Without output, the container may never have been created, as when its image is missing.
    if cause.logs and cause.container_id is not None:
        click.echo(f"Full logs: hivemind container logs {cause.container_id}", err=True)
    if cause.also_failed:
        command = f"hivemind stack logs {stack} --entry {cause.entry}"
        print_note(f"Also failed: {_join_names(cause.also_failed)}; see `{command}`")


def print_next_step(stack: str, cause: FailureCause) -> None:
    """Print the failure's effect on the stack and its site, and the recommended next step."""
    if cause.outcome:
        print_note(cause.outcome.replace("Rolled back to ", f"Rolled back stack {stack} to "))
    if "`" in (text := f"Next: {cause.next_step.text}"):
        # Not wrapped, so that the command in it can be copied.
        click.echo(text, err=True)
    else:
        print_note(text)


def _join_names(names: Sequence[str]) -> str:
    more = f" and {len(names) - _MAX_NAMED} more" if len(names) > _MAX_NAMED else ""
    return ", ".join(names[:_MAX_NAMED]) + more


def group_alerts_by_root_cause(alerts: Iterable[Mapping[str, Any]]) -> list[list[Mapping[str, Any]]]:
    """Group alerts by their root cause, keeping their order. Each group begins with its most severe alert."""
    groups: dict[object, list[Mapping[str, Any]]] = {}
    for alert in alerts:
        cause = alert.get("cause")
        groups.setdefault((cause["stack"], cause["entry"]) if cause else alert["id"], []).append(alert)
    return [sorted(group, key=lambda alert: alert["severity"] != "critical") for group in groups.values()]


def describe_alert_group(group: Sequence[Mapping[str, Any]]) -> str:
    """Describe the common cause of a group of alerts."""
    cause = group[0]["cause"]
    return (
        f"stack {cause['stack']}: {cause['message']} ({len(group)} alerts); `hivemind stack info {cause['stack']}`"
        " shows the next step"
    )
