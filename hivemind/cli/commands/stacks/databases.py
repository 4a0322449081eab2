"""``hivemind database add`` and ``rm``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from hivemind.cli.commands.stacks.deploys import make_timeout_option
from hivemind.cli.commands.stacks.settings import STACK_OPTION, change_settings, choose_stack, fetch_settings
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.terminal.remarks import print_remark

_add_deploy_options = combine_options(
    (
        STACK_OPTION,
        click.option("--detach", "-d", is_flag=True, help="Do not wait for the deploy."),
        make_timeout_option(),
    )
)


@click.command()
@click.argument("engine", type=click.Choice(["postgres", "mariadb", "redis"], case_sensitive=False))
@click.option("--name", help="Service and host name (default: the engine).")
@click.option(
    "--service",
    "services",
    multiple=True,
    metavar="NAME",
    help="Connect only these services and their migrations (default: all but database servers).",
)
@click.option("--variable", metavar="NAME", help="Variable for the URL (default: DATABASE_URL or REDIS_URL).")
@click.option("--image", help="Image (default: the cluster setting databases.ENGINE_image).")
@_add_deploy_options
@pass_session
def add(
    session: Session,
    engine: str,
    name: str | None,
    services: Sequence[str],
    variable: str | None,
    image: str | None,
    stack: str | None,
    **options: Any,
) -> None:
    """Add a database to a stack, and give its services the URL.

    It gets a generated password and a volume, and every deploy keeps it. Run the command again to change it.

    \b
    hivemind database add postgres -n shop
    hivemind database add redis -n shop --service worker
    """
    name, stack = engine if name is None else name.lower(), choose_stack(session, stack)
    database: dict[str, Any] = {"engine": engine, "variable": variable, "image": image}
    if services:
        database["services"] = [each.lower() for each in services]
    change_settings(session, stack, {"services": {name: {"database": database}}}, **options)
    if session.output == "table" and not options["detach"]:
        for row in (each for each in fetch_settings(session, stack)["databases"] if each["name"] == name):
            clients = ", ".join(row["services"]) or "no service yet"
            print_remark(f"The URL of {name} is {row['variable']} in {clients}.")


@click.command()
@click.argument("name")
@_add_deploy_options
@pass_session
def rm(session: Session, name: str, stack: str | None, **options: Any) -> None:
    """Remove an added database from its stack.

    Its data and password are kept, and `database add` with the same name finds them.
    """
    name, stack = name.lower(), choose_stack(session, stack)
    names = [each["name"] for each in fetch_settings(session, stack).get("databases", ())]
    if name not in names:
        raise click.ClickException(f"stack {stack} has no added database {name!r}; it has {', '.join(names) or 'none'}")
    change_settings(session, stack, {"services": {name: {"spec": None}}}, **options)
