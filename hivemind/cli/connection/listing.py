"""Finds apps by their labels."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from hivemind.cli.connection.session import Session
from hivemind.deploying.connection import fetch_all_rows

if TYPE_CHECKING:
    pass


def fetch_labelled_apps(session: Session, selector: str) -> list[str]:
    """Return the apps with these labels, or for ``app=web`` also the one of this name. Raises click.UsageError."""
    from hivemind.cli.inputs.label_selector import selects

    def is_one(row: dict[str, Any]) -> bool:
        return selects(selector, {"app": row["name"], **(row.get("labels") or {})}.get)

    try:
        found = [row["name"] for row in fetch_all_rows(session, "/apps", "apps") if is_one(row)]
    except ValueError as error:
        raise click.UsageError(f"--selector: {error}") from None
    if not found:
        raise click.UsageError(f"--selector: no app has the label {selector}")
    return found
