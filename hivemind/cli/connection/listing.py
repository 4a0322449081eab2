"""Reads all pages of a list."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from hivemind.cli.connection.session import Session

if TYPE_CHECKING:
    from hivemind.client._async.requests import AsyncRequests

_PAGE = 1000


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


def fetch_all_rows(
    session: Session, path: str, key: str, *, look: Callable[[Any], None] = lambda page: None, **query: Any
) -> list[dict[str, Any]]:
    """Return all items of the list at `path`, which the answers have under `key`. Filters in `query` may be None.

    `look` gets each page.
    """

    async def collect(client: AsyncRequests) -> list[dict[str, Any]]:
        rows: list[dict[str, Any]] = []
        offset: int | None = 0
        while offset is not None:
            data = await client.get(path, limit=_PAGE, offset=offset, **query)
            rows += data[key]
            look(data)
            offset = data["pagination"]["next_offset"]
        return rows

    return session.ask(collect)
