"""Removes the log lines from stored failure messages, for clients without the permission `logs:read`."""

from typing import Any

from consensus.model.alert import LOG_LINES_PREFIX
from consensus.model.event import Event
from consensus.model.pipeline_run import PipelineRun


def format_run_message(run: PipelineRun, *, shows_logs: bool) -> str:
    """Return a pipeline run's message. Its first line is the reason, and the others may come from logs."""
    return run.message if shows_logs else _remove_run_log(run.message)


def format_alert_message(message: str, *, shows_logs: bool) -> str:
    """Return an alert's message. That of a failed job ends with lines from its log."""
    return message if shows_logs else message.partition(LOG_LINES_PREFIX)[0]


def format_event_data(event: Event, *, shows_logs: bool) -> Any:
    """Return an event's data, which repeats the message of its pipeline run or alert."""
    if not shows_logs and event.type.startswith("pipeline_run_"):
        return {**event.data, "message": _remove_run_log(event.data["message"])}
    if not shows_logs and event.type.startswith("alert_"):
        return {**event.data, "message": format_alert_message(event.data["message"], shows_logs=False)}
    return event.data


def _remove_run_log(message: str) -> str:
    return message.partition("\n")[0]
