"""The ``hivemind context`` commands, which manage the cluster connections that `login` has saved."""

from collections.abc import Sequence

import click

from hivemind.cli.connection import saved_contexts as contexts
from hivemind.cli.connection.session import Session
from hivemind.cli.templates.list_view import Row, as_list_command

_COLUMNS = {"NAME": "name", "CURRENT": "current", "SERVER": "server", "LOGGED IN": "logged_in", "PINNED": "pinned"}


@click.group()
def context() -> None:
    """Switch between clusters. `hivemind login` adds a context; HIVEMIND_SERVER overrides it."""


@context.command("ls")
@as_list_command(_COLUMNS)
def ls(session: Session) -> list[Row]:
    """List saved contexts."""
    saved = contexts.load_contexts()
    return [
        {
            "name": name,
            "current": name == saved.current,
            "server": each.server,
            "logged_in": each.token is not None,
            "pinned": each.ca is not None,
        }
        for name, each in saved.contexts.items()
    ]


@context.command()
@click.argument("name")
def use(name: str) -> None:
    """Set the current context."""
    contexts.set_current(name)
    click.echo(f"Now using {name}")


@context.command()
@click.argument("name", nargs=-1, required=True)
def rm(name: Sequence[str]) -> None:
    """Delete contexts and their pinned CAs. Their tokens stay valid until they expire, unless you log out first."""
    for each in name:
        contexts.remove(each)
        click.echo(f"Removed {each}")
