"""The ``hivemind registry`` commands, which manage image registry credentials, stored as secrets."""

import re
import sys
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.password_input import password_stdin_option, read_password_from_stdin
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.client import ApiError
lazy from hivemind.client._async.requests import AsyncRequests
lazy from runtime.engine.registry_login import default_username, is_registry_prefix, normalize_registry_prefix

_PATH = "/security/secrets"
_COLUMNS = {"HOST": "host", "USERNAME": "username", "SECRET": "name", "UPDATED": "updated_at", "BY": "updated_by"}


@click.group()
def registry() -> None:
    """Manage image registry logins.

    A login applies immediately to all apps and jobs in its namespace, without a redeploy.
    """


@registry.command()
@click.argument("host")
@click.option("--username", "-u", help="User name (default: the one that the registry expects with tokens).")
@password_stdin_option
@click.option("--check/--no-check", default=True, help="Test the login before storing it (default: yes).")
@pass_session
def login(session: Session, host: str, username: str | None, password_stdin: bool, check: bool) -> None:
    """Log in to the registry HOST, such as ghcr.io, or to a path in it, such as ghcr.io/team.

    \b
    hivemind registry login ghcr.io -u ann --password-stdin < token.txt
    """
    place = normalize_registry_prefix(host)
    username = username or default_username(place)
    if not is_registry_prefix(place):
        raise click.UsageError(f"HOST: expected a registry such as ghcr.io, got {host!r}")
    password = _read_or_prompt_password(from_stdin=password_stdin)

    async def store(client: AsyncRequests) -> Any:
        if check:
            await _verify_registry_login(client, place, username, password)
        before = await _find_login_secret(client, session, place)
        body = {"value": password, "host": place, "username": username}
        if before is not None:
            return await client.put(f"{_PATH}/{path_part(before)}", body)
        name = "registry-" + re.sub(r"[^a-z0-9.]+", "-", place.lower())
        return await client.post(f"{_PATH}/create", {"name": name, "type": "registry", **body})

    stored = session.ask(store)
    print_in_output_format(
        session.output, {"host": place, "username": username, "secret": stored["name"], "message": "Login stored"}
    )


def _read_or_prompt_password(*, from_stdin: bool) -> str:
    if not from_stdin:
        if not sys.stdin.isatty():
            raise click.UsageError("expected --password-stdin, because standard input is not a terminal")
        return str(click.prompt("Password", hide_input=True, err=True))
    return read_password_from_stdin()


async def _verify_registry_login(client: AsyncRequests, place: str, username: str, password: str) -> None:
    """Verify credentials at their registry.

    Raises ApiError if the registry rejects them. Prints a warning if they cannot be checked.
    """
    try:
        await client.post("/images/check-login", {"host": place, "username": username, "password": password})
    except ApiError as error:
        if error.status not in (403, 503):
            raise
        click.echo(f"warning: the credentials were not checked: {error}", err=True)


async def _find_login_secret(client: AsyncRequests, session: Session, place: str) -> str | None:
    """Return the name of the secret with the credentials for `place` in the session's namespace, or None."""
    namespace = session.namespace or "default"
    data = await client.get(_PATH, type="registry", host=place, namespace=namespace)
    return next((str(row["name"]) for row in data["secrets"]), None)


@registry.command()
@as_list_command(_COLUMNS)
def ls(session: Session) -> list[Row]:
    """List registry logins, without passwords."""
    return fetch_all_rows(session, _PATH, "secrets", type="registry")


@registry.command()
@click.argument("host")
@pass_session
def logout(session: Session, host: str) -> None:
    """Delete the login for the registry HOST."""
    place = normalize_registry_prefix(host)

    async def delete(client: AsyncRequests) -> Any:
        name = await _find_login_secret(client, session, place)
        if name is None:
            raise click.ClickException(f"namespace {session.namespace or 'default'!r} has no credentials for {place}")
        return await client.delete(f"{_PATH}/{path_part(name)}")

    print_in_output_format(session.output, session.ask(delete))
