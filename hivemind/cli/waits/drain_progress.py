"""Waits until a node is drained, and shows the moves of volumes and what blocks the drain."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator
from typing import Any

import click

from hivemind.cli.connection.session import Session
from hivemind.client import Client
from hivemind.deploying.waits.polling import look_until
from hivemind.terminal.progress import show_bar
from hivemind.terminal.remarks import Exit


def wait_until_drained(session: Session, node_id: str, timeout_s: float) -> None:
    """Return when no container is left, and the node writes no volume with copies.

    Exits 1 after `timeout_s`, if the drain is cancelled, or as soon as all others stay because of their volumes.
    """
    with show_bar(f"{node_id}: draining") as progress:
        reported: set[str] = set()

        def show(drain: dict[str, Any]) -> None:
            progress.update(drain["done"], drain["total"])
            for line in _list_news(drain):
                if line not in reported:
                    reported.add(line)
                    progress.say(line)

        last = session.run(lambda client: _wait(client, node_id, timeout_s, show))
    if last is None:
        click.echo(f"hivemind: the drain of {node_id} was cancelled", err=True)
        sys.exit(Exit.GENERAL)
    if last["remaining"]:
        click.echo(f"hivemind: {_count_remaining(last['remaining'])} left on {node_id}", err=True)
        for container in last["remaining"]:
            click.echo(f"  {container['id']}: {container['message']}", err=True)
        sys.exit(Exit.GENERAL)


def _count_remaining(remaining: list[dict[str, Any]]) -> str:
    """Return a text such as ``2 containers and 1 volume are``."""
    counts = Counter("volume" if each.get("volume") == each["id"] else "container" for each in remaining)
    nouns = " and ".join(f"{count} {noun}{'s' * (count > 1)}" for noun, count in sorted(counts.items()))
    return f"{nouns} {'is' if len(remaining) == 1 else 'are'}"


def _list_news(drain: dict[str, Any]) -> Iterator[str]:
    for each in drain["remaining"]:
        if each["blocked"]:
            yield f"blocked: {each['id']}: {each['message']}"
        elif each.get("volume"):
            yield each["message"]


async def _wait(client: Client, node_id: str, timeout_s: float, show: Any) -> dict[str, Any] | None:
    drain: dict[str, Any] | None = {"total": 0, "done": 0, "remaining": [{"id": node_id, "message": "no answer yet"}]}

    async def look() -> bool:
        nonlocal drain
        drain = (await client.get(f"/nodes/{node_id}"))["drain"]
        if drain is None:
            return True
        # Nodes of older versions do not report `pinned`.
        is_over = all(container.get("pinned") for container in drain["remaining"])
        if not (is_over and drain["remaining"]):
            show(drain)
        return is_over

    await look_until(look, timeout_s)
    return drain
