"""Implements ``hivemind run --rm`` and ``run -it``, which run a container until its command exits."""

import secrets
import signal
import sys
import threading
from typing import Any

import click
from msgspec.structs import replace

from hivemind.cli.connection.session import Session
from hivemind.client import ApiError
from hivemind.client.address import path_part
from hivemind.system.interruptible import list_termination_signals
from hivemind.terminal.notes_and_exit_codes import ExitCode
lazy from hivemind.cli.commands.containers import exec_terminal
lazy from hivemind.cli.templates.logs import print_resource_log
lazy from hivemind.client import Client
lazy from hivemind.progress.polling import poll_on_events, poll_until

_WAITING = ("pending", "assigned", "preparing", "starting")
_SLEEP_FOREVER = ["sleep", "2147483647"]
"""A placeholder command that keeps the container alive while the user's command runs in it.

Every image with a shell has `sleep`.
"""
_SHELL = ("sh",)


def make_unique_name(name: str) -> str:
    """Return `name` with a random suffix that makes it unique, such as ``busybox-3f9a1c``."""
    return f"{name[:40]}-{secrets.token_hex(3)}"


def run_one_off_container(session: Session, body: dict[str, Any], *, interactive: bool, terminal: bool) -> int:
    """Deploy the app in `body`, wait for its command to exit, delete the app, and return the exit code.

    With `interactive`, the command is attached to standard input, and with `terminal` also to the terminal. An
    interactive command is run through exec, in a container whose main process only sleeps. Raises ClientError.
    """
    if terminal and not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise click.UsageError("--tty needs a terminal as standard input and output")
    command: tuple[str, ...] = ()
    body = {**body, "restart": {"policy": "no"}}
    if interactive:
        command = (*body.get("entrypoint", ()), *body.pop("args", ())) or _SHELL
        body["entrypoint"] = _SLEEP_FOREVER
    session.ask(lambda client: client.post("/deploy", body))
    name = body["name"]
    _treat_signals_as_interrupt()
    try:
        if session.namespace is None:
            # Pin the namespace. Once the app is deleted, its bare name could resolve to an app in another namespace.
            app = session.ask(lambda client: client.get(f"/apps/{path_part(name)}"))
            session = replace(session, namespace=app.get("namespace"))
        container = session.run(lambda client: _wait_for_container_start(client, name))
        if interactive:
            return exec_terminal.run(session, container, command, interactive=True, terminal=terminal)
        return _print_logs_until_exit(session, container)
    finally:
        _delete(session, name)


def _delete(session: Session, name: str) -> None:
    """Delete the app, unless the user has done that already."""
    try:
        session.ask(lambda client: client.delete(f"/apps/{path_part(name)}"))
    except ApiError as error:
        if error.status != 404:
            raise


def _treat_signals_as_interrupt() -> None:
    """Handle SIGTERM and SIGHUP like Ctrl-C, so that the app is still deleted."""
    if threading.current_thread() is not threading.main_thread():
        return
    for each in list_termination_signals():
        if signal.getsignal(each) is signal.SIG_DFL:
            signal.signal(each, lambda *_: signal.raise_signal(signal.SIGINT))


async def _wait_for_container_start(client: Client, name: str) -> str:
    """Wait until the app's container is running or has exited, and return its ID. Prints the reasons for waiting."""
    container: dict[str, Any] = {}
    said = ""

    async def look() -> bool:
        nonlocal container, said
        found = (await client.get(f"/apps/{path_part(name)}"))["containers"]
        container = found[0] if found else {}
        if not found or container["status"] in _WAITING:
            if (message := container.get("message") or "") not in ("", said):
                click.echo(f"{name}: {message}", err=True)
                said = message
            return False
        return True

    await poll_on_events(client, f"app/{name}", look, float("inf"))
    if (await client.get(f"/containers/{path_part(container['id'])}"))["started_at"] is None:
        raise click.ClickException(f"the container cannot start: {container['message']}")
    return str(container["id"])


def _print_logs_until_exit(session: Session, container: str) -> int:
    """Print the container's output until it exits, and return its exit code."""
    if not print_resource_log(session, "containers", container, follow=True):
        return ExitCode.INTERRUPTED

    async def ended(client: Client) -> dict[str, Any]:
        state: dict[str, Any] = {}

        async def look() -> bool:
            nonlocal state
            state = await client.get(f"/containers/{path_part(container)}")
            return state["status"] in ("completed", "failed", "stopped", "lost")

        await poll_until(look)
        return state

    state = session.run(ended)
    if state["exit_code"] is None:
        raise click.ClickException(f"{container} {state['status']}: {state['message']}")
    return int(state["exit_code"])
