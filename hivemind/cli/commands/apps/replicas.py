"""``hivemind app scale|stop|start|restart``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click
from msgspec.structs import replace

from hivemind.cli.connection.listing import fetch_all_rows
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.seconds import Seconds
from hivemind.cli.templates.verbs import SEVERAL, run_for_each
from hivemind.client.address import path_part

if TYPE_CHECKING:
    from hivemind.client._async.requests import AsyncRequests

_detach = click.option("--detach", "-d", is_flag=True, help="Do not wait for the replicas.")
_timeout = click.option(
    "--timeout", type=Seconds(), default=300.0, show_default=True, help="Seconds to wait for the replicas."
)


@click.command()
@click.argument("name", metavar="NAME REPLICAS | NAME=REPLICAS...", **SEVERAL)
@_detach
@_timeout
@pass_session
def scale(session: Session, name: Sequence[str], detach: bool, timeout: float) -> None:
    """Set the number of replicas of apps."""
    _scale(session, _parse_numbers(name), detach, timeout)


def _parse_numbers(words: Sequence[str]) -> dict[str, int]:
    """Return the number of replicas by app. Raises click.UsageError."""
    pairs = [words] if len(words) == 2 and "=" not in words[0] else [word.partition("=")[::2] for word in words]
    for name, number in pairs:
        if not name or not (number.isascii() and number.isdecimal()):
            raise click.UsageError(f"expected NAME REPLICAS or NAME=REPLICAS, got {' '.join(words)!r}")
    return {name: int(number) for name, number in pairs}


def _scale(
    session: Session, numbers: Mapping[str, int], detach: bool, timeout_s: float, message: str | None = None
) -> None:
    """Scale apps. `message`: what people get as the API's message."""

    changed: list[str] = []

    from hivemind.cli.connection.own_namespace import change_own

    async def work(client: AsyncRequests, name: str) -> Any:
        body = {"name": name, "replicas": numbers[name]}
        typed = "" if message else f"{name}={numbers[name]}"
        answer = await change_own(client, f"/apps/{path_part(name)}", lambda: client.post("/scale", body), typed=typed)
        changed.append(name)
        return answer if message is None or session.output != "table" else {**answer, "message": message}

    def wait() -> None:
        from hivemind.cli.waits.app_progress import wait_for_replicas

        for name in changed:
            wait_for_replicas(session, name, timeout_s)

    run_for_each(session, list(numbers), work, before_output=(lambda: None) if detach else wait)


def _add_name_arguments(command: Any) -> Any:
    """Add the argument `name`, and ``--all``."""
    text = "All apps of the namespace."
    return click.argument("name", nargs=-1)(click.option("--all", "every", is_flag=True, help=text)(command))


def _choose_apps(session: Session, names: Sequence[str], every: bool) -> Sequence[str]:
    """Return the names of the apps that the command means.

    Raises click.UsageError unless there are either names or ``--all``.
    """
    if every == bool(names):
        raise click.UsageError("expected the names of apps, or --all" if names else "Missing argument 'NAME...'.")
    if names:
        return names
    namespace = session.namespace or "default"
    return [row["name"] for row in fetch_all_rows(replace(session, namespace=namespace), "/apps", "apps")]


@click.command()
@_add_name_arguments
@_detach
@_timeout
@pass_session
def stop(session: Session, name: Sequence[str], every: bool, detach: bool, timeout: float) -> None:
    """Stop the containers of apps, until `app start`. The apps keep their settings."""
    _scale(session, dict.fromkeys(_choose_apps(session, name, every), 0), detach, timeout, "Stopped")


@click.command()
@_add_name_arguments
@_detach
@_timeout
@pass_session
def start(session: Session, name: Sequence[str], every: bool, detach: bool, timeout: float) -> None:
    """Start stopped apps, with as many replicas as before."""
    names = _choose_apps(session, name, every)

    async def before(client: AsyncRequests) -> dict[str, int]:
        return {each: await _fetch_replicas_before_stop(client, each) for each in names}

    _scale(session, session.ask(before), detach, timeout, "Started")


async def _fetch_replicas_before_stop(client: AsyncRequests, name: str) -> int:
    """Return the current number if the app is not stopped."""
    path = f"/apps/{path_part(name)}"
    if (running := (await client.get(path))["replicas"]) > 0:
        return int(running)
    scaled = (await client.get("/events", types="app_scaled", resources=f"app/{name}", limit=1))["events"]
    if scaled:
        return int(scaled[0]["data"]["previous_replicas"])
    # Nodes forget old events, but not the revision that was deployed.
    revisions = (await client.get(f"{path}/history"))["revisions"]
    return next((int(each["spec"].get("replicas", 1)) for each in revisions if each["current"]), 1) or 1


@click.command()
@_add_name_arguments
@pass_session
def restart(session: Session, name: Sequence[str], every: bool) -> None:
    """Replace the replicas of apps one by one."""

    from hivemind.cli.connection.own_namespace import change_own

    async def work(client: AsyncRequests, name: str) -> Any:
        path = f"/apps/{path_part(name)}"
        answer = await change_own(client, path, lambda: client.post("/restart", {"name": name}))
        text = f"Its replicas are replaced one by one: `hivemind wait {name}` waits for them"
        return answer if session.output != "table" else {**answer, "message": text}

    run_for_each(session, _choose_apps(session, name, every), work)
