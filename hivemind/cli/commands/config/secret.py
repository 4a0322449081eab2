"""The ``hivemind secret`` commands, which create, update, import and delete secrets."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any
lazy import re

import click

from consensus.model.namespace import NAME_PATTERN
from hivemind.cli.commands.config.keyed_data import (
    add_key_value_options,
    create_object_per_key,
    read_env_variables,
    read_key_value_flags,
)
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.secret_and_config_input import DATA_FILE, encode_data_field, read_secret_value
from hivemind.cli.specs.short_syntax import parse_key_value
from hivemind.cli.templates.request_commands import add_list_command, add_request, add_versions_command
from hivemind.client.address import path_part
from hivemind.terminal.printing import format_yaml, print_in_output_format
lazy from hivemind.client import ApiError
lazy from hivemind.client._async.requests import AsyncRequests

_COLUMNS = {
    "NAME": "name",
    "TYPE": "type",
    "VERSION": "version",
    "UPDATED": "updated_at",
    "LAST ACCESSED": "last_accessed",
    "DESCRIPTION": "description",
}
_PATH = "/security/secrets"
_file = click.argument("file", type=DATA_FILE, required=False)
_description = click.option("--description", help="Description of the secret.")
_label = click.option("--label", "-l", multiple=True, metavar="KEY=VALUE", help="Set a label (repeatable).")
_host = click.option("--host", help="Registry host for a login, such as ghcr.io.")
_username = click.option("--username", help="Registry user name.")
_keep_newline = click.option("--keep-newline", is_flag=True, help="Keep the trailing newline of a single line.")


@click.group()
def secret() -> None:
    """Manage secrets: passwords, keys and tokens for containers, and registry logins.

    \b
    hivemind secret create db-password password.txt
    pass show db | hivemind secret create db-password -

    Without FILE, the value is prompted for. Values are stored encrypted, and no command shows them.
    """


add_list_command(secret, _PATH, "secrets", _COLUMNS, "List secrets.")
add_request(secret, "info", "GET", _PATH + "/{name}", "Show a secret and what uses it, without its value.")


def _make_metadata_fields(description: str | None, label: Sequence[str], **options: str | int | None) -> dict[str, Any]:
    labels = dict(parse_key_value("--label", text) for text in label)
    fields = {"description": description, "labels": labels or None, **options}
    return {name: value for name, value in fields.items() if value is not None}


@secret.command()
@click.argument("name")
@_file
@click.option(
    "--type",
    "kind",
    type=click.Choice(["text", "registry"]),
    help="Type; `registry` for a registry password or token (default with --host).",
)
@_host
@_username
@_description
@_label
@_keep_newline
@add_key_value_options
@pass_session
def create(
    session: Session,
    name: str,
    file: Path | None,
    kind: str | None,
    keep_newline: bool,
    literals: Sequence[str],
    files: Sequence[str],
    env_files: Sequence[Path],
    **options: Any,
) -> None:
    """Create a secret from FILE (`-`: standard input).

    Prefer a file: --from-literal leaves the value in your shell history.
    """
    body = {
        "name": name,
        "type": kind or ("registry" if options["host"] else "text"),
        **_make_metadata_fields(**options),
    }
    if literals or files or env_files:
        if file is not None:
            raise click.UsageError("expected either FILE or --from-literal, --from-file and --from-env-file")
        values = read_key_value_flags(
            literals, files, env_files, read=partial(read_secret_value, keep_newline=keep_newline)
        )
        bodies = {key: {**body, **encode_data_field("value", value)} for key, value in values.items()}
        create_object_per_key(session, f"{_PATH}/create", name, bodies)
        return
    body |= encode_data_field("value", read_secret_value(file, keep_newline=keep_newline))
    print_in_output_format(session.output, session.ask(lambda client: client.post(f"{_PATH}/create", body)))


@secret.command()
@click.argument("name")
@_file
@_host
@_username
@_description
@_label
@_keep_newline
@click.option(
    "--approve",
    type=click.IntRange(min=1),
    metavar="VERSION",
    help="Let deploys with node power reuse this version, whoever wrote it.",
)
@pass_session
def update(session: Session, name: str, file: Path | None, keep_newline: bool, **options: Any) -> None:
    """Update a secret's value from FILE (`-`: standard input), or with options and no FILE, its description.

    Apps and jobs that do not pin a version get the new value.
    """
    body = _make_metadata_fields(**options)
    if file is not None or not body:
        body |= encode_data_field("value", read_secret_value(file, keep_newline=keep_newline))
    print_in_output_format(session.output, session.ask(lambda client: client.put(f"{_PATH}/{path_part(name)}", body)))


@secret.command()
@click.argument("name")
@pass_session
def keygen(session: Session, name: str) -> None:
    """Generate an SSH key for a private repository, store it as a secret, and print the public key.

    Add the public key to the repository's deploy keys, and pass the secret to --repository-secret.
    """
    answer = session.ask(lambda client: client.post(f"{_PATH}/keygen", {"name": name}))
    if session.output == "table":
        click.echo(answer["public_key"])
    else:
        print_in_output_format(session.output, answer)


add_versions_command(secret, _PATH, "List a secret's versions, newest first.")
add_request(secret, "rm", "DELETE", _PATH + "/{name}", "Delete an unused secret.")


@secret.command("import")
@click.argument("file", type=DATA_FILE)
@click.option("--prefix", default="", help="Prefix for the secret names, such as `shop-`.")
@click.option("--expand/--no-expand", default=None, help="Expand $NAME in values from the file's variables.")
@pass_session
def import_env(session: Session, file: Path, prefix: str, expand: bool | None) -> None:
    """Create or update a secret for each variable in a `.env` file.

    The variable DB_PASSWORD becomes the secret `db_password`. Variables without a value are skipped.
    """
    variables = read_env_variables(file, expand=expand)
    names = _map_secret_names_to_variables(variables, prefix)

    async def store(client: AsyncRequests) -> list[dict[str, Any]]:
        return [
            await _create_or_update_secret(client, name, variable, variables[variable])
            for name, variable in names.items()
        ]

    rows = session.ask(store)
    print_in_output_format(
        session.output, rows, {"SECRET": "name", "VARIABLE": "variable", "VERSION": "version", "RESULT": "result"}
    )
    if session.output == "table" and rows:
        click.echo("To use them as variables, add to the spec of an app or job:\n")
        click.echo(format_yaml({"secrets": [{"name": row["name"], "env": row["variable"]} for row in rows]}), nl=False)


def _map_secret_names_to_variables(variables: dict[str, str], prefix: str) -> dict[str, str]:
    """Return a mapping from the name of each secret to create to the variable that it comes from.

    Raises click.UsageError for invalid or duplicate names, before anything is stored.
    """
    names: dict[str, str] = {}
    for variable, value in variables.items():
        name = prefix + variable.lower().strip("_")
        if not value:
            click.echo(f"{variable} has no value, and is skipped.", err=True)
        elif re.fullmatch(NAME_PATTERN, name) is None:
            raise click.UsageError(f"{variable}: {name!r} is not a name for a secret: expected a-z, 0-9, . _ and -")
        elif name in names:
            raise click.UsageError(f"{names[name]} and {variable} would be the same secret, {name!r}")
        else:
            names[name] = variable
    return names


async def _create_or_update_secret(client: AsyncRequests, name: str, variable: str, value: str) -> dict[str, Any]:
    try:
        await client.post(f"{_PATH}/create", {"name": name, "value": value})
    except ApiError as error:
        if error.status != 409:
            raise
        before = (await client.get(f"{_PATH}/{path_part(name)}"))["version"]
        version = (await client.put(f"{_PATH}/{path_part(name)}", {"value": value}))["version"]
        result = "unchanged" if version == before else "updated"
    else:
        version, result = 1, "created"
    return {"name": name, "variable": variable, "version": version, "result": result}
