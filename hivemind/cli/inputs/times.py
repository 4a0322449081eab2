"""The times of `--since` and `--until`."""

from __future__ import annotations

import time
from datetime import datetime

import click

from hivemind.terminal.remarks import print_remark

TIME_FORMS = "RFC 3339, Unix seconds, or a time ago such as 5m"


def parse_moment(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    """Return Unix seconds for a time ago; every other text is for the API."""
    if value is None:
        return None
    if value[-1:] not in "smhd":
        report_assumed_zone(value)
        return value
    from consensus.model.quantity import duration_s

    try:
        return f"{time.time() - duration_s(value):.3f}"
    except ValueError as error:
        raise click.BadParameter(f"expected {TIME_FORMS}, got {value!r}") from error


def report_assumed_zone(text: str) -> None:
    """Say that a time without a zone is read as UTC, where Docker users expect local time."""
    if text.replace(".", "", 1).isdigit():
        return  # Unix seconds, although 20260301 is also a date.
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        return  # The parser of the option reports it.
    if moment.tzinfo is None:
        print_remark(f"The time is {moment.isoformat(' ')} UTC. Append an offset such as +01:00 for another zone.")
