"""The ``hivemind database add``, ``password`` and ``rm`` commands, for databases added to a stack.

Also fetches and prints the connection details of such a database.
"""

import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from hivemind.cli.commands.stacks.deploys import make_timeout_option
from hivemind.cli.commands.stacks.settings import (
    STACK_OPTION,
    fetch_stack_settings,
    resolve_target_stack,
    submit_stack_settings_change,
)
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.client.address import path_part
from hivemind.client.errors import ApiError
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.cli.inputs.secret_and_config_input import encode_data_field, read_secret_value
lazy from hivemind.progress.database_passwords import wait_for_password_rollout

_PASSWORD_BYTES = 24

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
    name, stack = engine if name is None else name.lower(), resolve_target_stack(session, stack)
    database: dict[str, Any] = {"engine": engine, "variable": variable, "image": image}
    if services:
        database["services"] = [each.lower() for each in services]
    submit_stack_settings_change(session, stack, {"services": {name: {"database": database}}}, **options)
    if session.output == "table" and not options["detach"]:
        for row in (each for each in fetch_stack_settings(session, stack)["databases"] if each["name"] == name):
            if clients := ", ".join(row["services"]):
                print_note(f"The URL of {name} is {row['variable']} in {clients}.")
            else:
                print_note(f"Services get the URL of {name} as {row['variable']} when you deploy them.")


@click.command()
@click.argument("name")
@_add_deploy_options
@pass_session
def rm(session: Session, name: str, stack: str | None, **options: Any) -> None:
    """Remove an added database from its stack.

    Its data and password are kept, and `database add` with the same name finds them.
    """
    name, stack = name.lower(), resolve_target_stack(session, stack)
    names = [each["name"] for each in fetch_stack_settings(session, stack).get("databases", ())]
    if name not in names:
        raise click.ClickException(f"stack {stack} has no added database {name!r}; it has {', '.join(names) or 'none'}")
    submit_stack_settings_change(session, stack, {"services": {name: {"spec": None}}}, **options)


def fetch_database_login(session: Session, name: str, *, show_url: bool) -> dict[str, Any] | None:
    """Return the connection details of a database that was created with `database add`.

    For other databases, return None, or raise ApiError if `show_url` is set.
    """
    path = f"/databases/{path_part(name)}"
    try:
        login = dict(session.ask(lambda client: client.get(f"{path}/login")))
    except ApiError as error:
        # Older nodes lack this route, and it needs a different permission than the database's other details.
        if error.status in (403, 404) and not show_url:
            return None
        raise
    return login | session.ask(lambda client: client.get(f"{path}/url")) if show_url else login


def show_database_login(session: Session, row: dict[str, Any]) -> None:
    """Print the details of a database. In table output, its commands get their own lines, for easy copying."""
    commands = row.pop("commands", ()) if session.output == "table" else ()
    print_in_output_format(session.output, row)
    for each in commands:
        click.echo(f"\n# {each['purpose']}\n{each['command']}")


@click.command()
@click.argument("name")
@click.option(
    "--file",
    type=click.Path(path_type=Path, allow_dash=True),
    help="Read the password from this file, or from standard input with - (default: generate one).",
)
@_add_deploy_options
@pass_session
def password(session: Session, name: str, file: Path | None, stack: str | None, detach: bool, timeout: float) -> None:
    """Change the password of an added database.

    The server restarts with it, and then its clients. The cluster completes that even if you interrupt the command.
    """
    name, stack = name.lower(), resolve_target_stack(session, stack)
    session = session.with_namespace(stack)
    value = secrets.token_hex(_PASSWORD_BYTES).encode() if file is None else read_secret_value(file, keep_newline=False)
    login = session.ask(lambda client: client.get(f"/databases/{path_part(name)}/login"))
    if not login["applies_password"]:
        print_note(f"{name} first restarts once, so that it follows its secret from now on.")
        change = {"database": {"engine": login["engine"], "applies_password": True}}
        submit_stack_settings_change(session, stack, {"services": {name: change}}, detach=False, timeout=timeout)
    path, body = f"/security/secrets/{path_part(login['password_secret'])}", encode_data_field("value", value)
    version = session.ask(lambda client: client.put(path, body))["version"]
    if not detach:
        print_note(f"Restarting {name} with the new password, and then its clients.")
        wait_for_password_rollout(session, name, timeout)
    print_note("Settings files, such as wp-config.php, keep the old password until you edit them, or their secret.")
    message = (
        f"Password {'saved' if detach else 'changed'}; `hivemind database info {name} -n {stack} --show-url` shows it"
    )
    print_in_output_format(session.output, {"name": name, "version": version, "message": message})
