"""Wait until a node is drained, showing volume moves and anything that blocks the drain."""

import sys
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any

import click

from hivemind.cli.connection.session import Session
from hivemind.client import ApiError, Client
from hivemind.client._async.requests import AsyncRequests
from hivemind.client.address import path_part
from hivemind.progress.polling import poll_until
from hivemind.terminal.notes_and_exit_codes import ExitCode
from hivemind.terminal.progress import show_bar

App = tuple[str, str]
"""An app's namespace and name."""


async def count_replicas_before_drain(client: AsyncRequests, node_id: str) -> Counter[App]:
    """For each app with a serving replica on the node, count its serving replicas in the whole cluster."""
    try:
        there = {app for app, _ in await _list_serving_replicas(client, node_id=node_id)}
        return Counter([app for app in sorted(there) for _ in await _list_serving_replicas(client, app)])
    except ApiError as error:
        if error.status != 403:
            raise
        return Counter()  # An API key may have permission to read nodes but not apps.


async def _list_serving_replicas(
    client: AsyncRequests, app: App | None = None, **filters: str
) -> list[tuple[App, str]]:
    if app is not None:
        filters |= {"namespace": app[0], "app": app[1]}
    rows = (await client.get("/containers", status="running", limit=1000, **filters))["containers"]
    return [
        ((row["namespace"], row["app"]), row["id"])
        for row in rows
        if not row.get("retired") and row["health"]["status"] not in ("starting", "unhealthy")
    ]


async def _wait_for_moved_apps(client: Client, moved: Counter[App], timeout_s: float) -> list[App]:
    """Wait until each app has as many serving replicas as before the drain, or as it now desires.

    Returns the apps that still have fewer when the timeout expires.
    """
    waiting = dict(moved)

    async def look() -> bool:
        for app, count in list(waiting.items()):
            try:
                wanted = (await client.get(f"/apps/{path_part(app[1])}", namespace=app[0]))["replicas"]
            except ApiError as error:
                if error.status != 404:
                    raise
                wanted = 0
            if len(await _list_serving_replicas(client, app)) >= min(count, wanted):
                del waiting[app]
        return not waiting

    if not await look():
        await poll_until(look, timeout_s)
    return list(waiting)


def wait_until_drained(session: Session, node_id: str, timeout_s: float, moved: Counter[App]) -> None:
    """Wait until the node is drained and the apps in `moved` are serving again.

    A node is drained when it has no containers and is not the writer of any replicated volume. Exits with status 1
    after `timeout_s`, if the drain is cancelled, or as soon as all remaining containers are pinned to the node by their
    volumes.
    """
    end_s = time.monotonic() + timeout_s
    with show_bar(f"{node_id}: draining") as progress:
        reported: set[str] = set()

        def show(drain: dict[str, Any]) -> None:
            progress.update(drain["done"], drain["total"])
            for line in _list_drain_status_lines(drain):
                if line not in reported:
                    reported.add(line)
                    progress.say(line)

        last = session.run(lambda client: _poll_drain(client, node_id, timeout_s, show))
    if last is None:
        click.echo(f"hivemind: the drain of {node_id} was cancelled", err=True)
        sys.exit(ExitCode.GENERAL)
    if last["remaining"]:
        click.echo(f"hivemind: {_describe_remaining_counts(last['remaining'])} left on {node_id}", err=True)
        for container in last["remaining"]:
            click.echo(f"  {container['id']}: {container['message']}", err=True)
        sys.exit(ExitCode.GENERAL)
    if silent := session.run(lambda client: _wait_for_moved_apps(client, moved, max(0.0, end_s - time.monotonic()))):
        click.echo(f"hivemind: {node_id} is empty, but not all of its apps are serving again", err=True)
        for namespace, name in silent:
            click.echo(f"  `hivemind app info {name} -n {namespace}` says why {name} does not", err=True)
        sys.exit(ExitCode.GENERAL)


def _describe_remaining_counts(remaining: list[dict[str, Any]]) -> str:
    """Describe how many containers and volumes remain on the node, as in ``2 containers and 1 volume are``."""
    counts = Counter("volume" if each.get("volume") == each["id"] else "container" for each in remaining)
    nouns = " and ".join(f"{count} {noun}{'s' * (count > 1)}" for noun, count in sorted(counts.items()))
    return f"{nouns} {'is' if len(remaining) == 1 else 'are'}"


def _list_drain_status_lines(drain: dict[str, Any]) -> Iterator[str]:
    for each in drain["remaining"]:
        if each["blocked"]:
            yield f"blocked: {each['id']}: {each['message']}"
        elif each.get("volume"):
            yield each["message"]
        elif each.get("operation"):
            yield f"{each['id']}: {each['message']}"


async def _poll_drain(client: Client, node_id: str, timeout_s: float, show: Any) -> dict[str, Any] | None:
    drain: dict[str, Any] | None = {"total": 0, "done": 0, "remaining": [{"id": node_id, "message": "no response yet"}]}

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

    await poll_until(look, timeout_s)
    return drain
