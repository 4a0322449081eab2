"""The ``hivemind app scale|stop|start|restart`` commands."""

from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any

import click
from msgspec.structs import replace

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.templates.request_commands import MULTIPLE_NAMES, run_for_each_name
from hivemind.client.address import path_part
from hivemind.client.error_text import is_unknown_path
from hivemind.deploying.connection import fetch_all_rows
lazy from hivemind.cli.connection.namespace_guard import run_with_namespace_guard
lazy from hivemind.client import ApiError
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.progress.app_progress import wait_for_replicas

_detach = click.option("--detach", "-d", is_flag=True, help="Do not wait for the replicas.")
_timeout = click.option(
    "--timeout", type=DurationType(), default=300.0, show_default=True, help="Time to wait for the replicas."
)


@click.command()
@click.argument("name", metavar="NAME REPLICAS | NAME=REPLICAS...", **MULTIPLE_NAMES)
@_detach
@_timeout
@pass_session
def scale(session: Session, name: Sequence[str], detach: bool, timeout: float) -> None:
    """Set the number of replicas of apps."""
    numbers = _parse_replica_counts(name)
    typed = {app: f"{app}={number}" for app, number in numbers.items()}

    async def send(client: AsyncRequests, app: str) -> Any:
        return await _request_scale(client, app, numbers[app])

    _change_replicas_and_wait(session, list(numbers), send, detach=detach, timeout_s=timeout, typed=typed)


def _parse_replica_counts(words: Sequence[str]) -> dict[str, int]:
    """Parse `NAME REPLICAS` or `NAME=REPLICAS...` into replica counts by app. Raises click.UsageError."""
    pairs = [words] if len(words) == 2 and "=" not in words[0] else [word.partition("=")[::2] for word in words]
    for name, number in pairs:
        if not name or not (number.isascii() and number.isdecimal()):
            raise click.UsageError(f"expected NAME REPLICAS or NAME=REPLICAS, got {' '.join(words)!r}")
    return {name: int(number) for name, number in pairs}


def _change_replicas_and_wait(
    session: Session,
    names: Sequence[str],
    send: Callable[[AsyncRequests, str], Coroutine[Any, Any, Any]],
    *,
    detach: bool,
    timeout_s: float,
    typed: Mapping[str, str] = {},
    message: str | None = None,
) -> None:
    """Scale, stop or start apps by calling `send` for each, and wait for their replicas unless `detach` is set.

    Args:
        typed: the argument that the user typed for an app, if it was not just the name.
        message: replaces the API's message in table output.
    """
    changed: list[str] = []

    async def work(client: AsyncRequests, name: str) -> Any:
        path = f"/apps/{path_part(name)}"
        answer = await run_with_namespace_guard(client, path, lambda: send(client, name), typed=typed.get(name, ""))
        changed.append(name)
        return answer if message is None or session.output != "table" else {**answer, "message": message}

    def wait() -> None:
        for name in changed:
            try:
                wait_for_replicas(session, name, timeout_s)
            except* ApiError as errors:
                # Ignore a 404 after a stop: stopping a new migration rolls back its deploy, which deletes the app.
                _, others = errors.split(lambda error: isinstance(error, ApiError) and error.status == 404)
                if others is not None or send is not _request_stop:
                    raise

    run_for_each_name(session, names, work, before_output=(lambda: None) if detach else wait)


def _add_name_and_all_options(command: Any) -> Any:
    """Add the `name` argument and the ``--all`` flag to a command."""
    text = "All apps of the namespace."
    return click.argument("name", nargs=-1)(click.option("--all", "every", is_flag=True, help=text)(command))


def _resolve_named_or_all_apps(session: Session, names: Sequence[str], every: bool) -> Sequence[str]:
    """Return `names`, or the names of all apps in the namespace with ``--all``.

    Raises click.UsageError unless exactly one of the two is given.
    """
    if every == bool(names):
        raise click.UsageError("expected the names of apps, or --all" if names else "Missing argument 'NAME...'.")
    if names:
        return names
    namespace = session.namespace or "default"
    return [row["name"] for row in fetch_all_rows(replace(session, namespace=namespace), "/apps", "apps")]


@click.command()
@_add_name_and_all_options
@click.option(
    "--have-dump", is_flag=True, help="Also stop a database that writes outside its volume, losing that data."
)
@_detach
@_timeout
@pass_session
def stop(session: Session, name: Sequence[str], every: bool, have_dump: bool, detach: bool, timeout: float) -> None:
    """Stop the containers of apps, until `app start`. Their settings are kept."""
    if have_dump and every:
        raise click.UsageError("--have-dump: expected the name of the database that you have dumped, not --all")
    send = _request_stop_of_dumped_database if have_dump else _request_stop
    _change_replicas_and_wait(
        session,
        _resolve_named_or_all_apps(session, name, every),
        send,
        detach=detach,
        timeout_s=timeout,
        message="Stopped",
    )


@click.command()
@_add_name_and_all_options
@_detach
@_timeout
@pass_session
def start(session: Session, name: Sequence[str], every: bool, detach: bool, timeout: float) -> None:
    """Start stopped apps with their previous replica count. Also restarts exited and failed replicas."""
    _change_replicas_and_wait(
        session,
        _resolve_named_or_all_apps(session, name, every),
        _request_start,
        detach=detach,
        timeout_s=timeout,
        message="Started",
    )


async def _request_stop(client: AsyncRequests, name: str) -> Any:
    return await _post_if_node_supports(client, f"/apps/{path_part(name)}/stop") or await _request_scale(
        client, name, 0
    )


async def _request_stop_of_dumped_database(client: AsyncRequests, name: str) -> Any:
    return (await client.request("POST", f"/apps/{path_part(name)}/stop", params={"have_dump": True})).data


async def _request_start(client: AsyncRequests, name: str) -> Any:
    answer = await _post_if_node_supports(client, f"/apps/{path_part(name)}/start")
    return answer or await _request_scale(client, name, await _fetch_replicas_before_stop(client, name))


async def _request_scale(client: AsyncRequests, name: str, replicas: int) -> Any:
    return await client.post("/scale", {"name": name, "replicas": replicas})


async def _post_if_node_supports(client: AsyncRequests, path: str) -> Any:
    """POST to `path` and return the response, or None if the node's version does not have this operation."""
    try:
        return await client.post(path)
    except ApiError as error:
        if is_unknown_path(error):
            return None
        raise


async def _fetch_replicas_before_stop(client: AsyncRequests, name: str) -> int:
    """Infer how many replicas an app had before it was stopped, on older nodes that do not record it.

    For a running app, return its current replica count.
    """
    path = f"/apps/{path_part(name)}"
    if (running := (await client.get(path))["replicas"]) > 0:
        return int(running)
    scaled = (await client.get("/events", types="app_scaled", resources=f"app/{name}"))["events"]
    if before := next(filter(None, (event["data"]["previous_replicas"] for event in reversed(scaled))), 0):
        return int(before)
    # Old events expire, so fall back to the deployed revision.
    revisions = (await client.get(f"{path}/history"))["revisions"]
    return next((int(each["spec"].get("replicas", 1)) for each in revisions if each["current"]), 1) or 1


@click.command()
@_add_name_and_all_options
@pass_session
def restart(session: Session, name: Sequence[str], every: bool) -> None:
    """Replace the replicas of apps one by one."""

    async def work(client: AsyncRequests, name: str) -> Any:
        path = f"/apps/{path_part(name)}"
        answer = await run_with_namespace_guard(client, path, lambda: client.post("/restart", {"name": name}))
        text = (
            f"Its replicas are replaced one by one: `hivemind wait {session.format_name_for_command(name)}`"
            " waits for them"
        )
        return answer if session.output != "table" else {**answer, "message": text}

    run_for_each_name(session, _resolve_named_or_all_apps(session, name, every), work)
