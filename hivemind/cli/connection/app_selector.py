"""Find apps by label selector, for the CLI's ``--selector`` flag."""

from typing import Any

import click

from hivemind.cli.connection.session import Session
from hivemind.deploying.connection import fetch_all_rows
lazy from hivemind.cli.inputs.label_selector import matches_selector


def fetch_labelled_apps(session: Session, selector: str) -> list[str]:
    """Return the names of the apps that match a label selector. ``app=web`` also matches the app named web.

    Raises click.UsageError if the selector is malformed or matches no app.
    """

    def is_one(row: dict[str, Any]) -> bool:
        return matches_selector(selector, {"app": row["name"], **(row.get("labels") or {})}.get)

    try:
        found = [row["name"] for row in fetch_all_rows(session, "/apps", "apps") if is_one(row)]
    except ValueError as error:
        raise click.UsageError(f"--selector: {error}") from None
    if not found:
        raise click.UsageError(f"--selector: no app has the label {selector}")
    return found
