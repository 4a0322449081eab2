"""The ``hivemind env`` commands, which list, set, unset and import a stack's variables."""

from collections.abc import Mapping, Sequence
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
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.terminal.notes_and_exit_codes import warn
lazy from api.compose_syntax.env_file import parse_standalone_env_file
lazy from api.compose_syntax.errors import ComposeError
lazy from api.formats.text_files import decode_file
lazy from consensus.encoding.expansion_limits import TooLarge
lazy from consensus.model.credential_detection import is_probably_secret
lazy from consensus.model.database_variables import DATABASE_PREFIX, FALLBACK_PREFIX, expand_variable_references
lazy from consensus.model.secret_references import MIN_SECRET_LENGTH
lazy from hivemind.cli.inputs.secret_and_config_input import read_file, read_secret_value
lazy from hivemind.client import ApiError
lazy from hivemind.deploying.stack_inputs import fetch_stack_variables
lazy from hivemind.system.secret_files import BadSecretFile, decode_secret

_COLUMNS = {"NAME": "name", "SERVICE": "service", "VALUE": "value", "SOURCE": "source", "NOTE": "note"}
_TARGET = (
    STACK_OPTION,
    click.option("--service", metavar="NAME", help="Only this service's environment."),
)
_add_change_options = combine_options(
    (*_TARGET, click.option("--detach", "-d", is_flag=True, help="Do not wait for the deploy."), make_timeout_option())
)
_add_secret_option = click.option(
    "--secret/--no-secret", default=None, help="Store the values as secrets (default: secret ones stay secret)."
)


@click.group()
def env() -> None:
    """Manage a stack's variables, which every deploy keeps.

    A stack variable fills ${NAME} in the stack's files, and stands in for .env. With --service, a variable goes
    directly into that service's environment. A change redeploys the running version, without a build.

    \b
    hivemind env set -n shop --service web DEBUG=false
    hivemind env import -n shop --secret .env
    """


def _format_variable_row(row: Row) -> Row:
    note = "unused" if row["unused"] else "overrides the files" if row["overrides"] else None
    note = note or ("replaces the database's URL" if row.get("override_database") else None)
    note = ", ".join(filter(None, (note, "build secret" * row.get("build", False)))) or None
    return {**row, "value": "(secret)" if row["secret"] else row["value"].replace("\n", "\\n"), "note": note}


@env.command()
@combine_options(_TARGET)
@as_list_command(_COLUMNS, readable=_format_variable_row, optional=("NOTE",))
def ls(session: Session, stack: str | None, service: str | None) -> list[Row]:
    """List the variables of a stack and its services, with their sources."""
    settings = fetch_stack_settings(session, resolve_target_stack(session, stack))
    rows = settings["variables"]
    # Without a compose file, each service gets all stack variables.
    shared = {row["name"]: row for row in rows if row["service"] is None and settings.get("is_generated")}

    def is_inherited(row: Row) -> bool:
        origin = shared.get(row["name"]) if row["service"] and row["source"] == "files" else None
        return origin is not None and origin["value"] == row["value"]

    if service is None:
        return [row for row in rows if not is_inherited(row)]
    own = (row for row in rows if row["service"] == service.lower())
    return [{**row, "source": shared[row["name"]]["source"]} if is_inherited(row) else row for row in own]


def _change_variables(
    session: Session,
    variables: Mapping[str, Any],
    build: Mapping[str, bool] = {},
    *,
    stack: str | None,
    service: str | None,
    **options: Any,
) -> None:
    """Apply changes to the variables of a stack or one of its services, and deploy them.

    `build` maps variable names to whether they are build secrets.
    """
    changes = {"variables": variables}
    body: dict[str, Any] = changes if service is None else {"services": {service.lower(): changes}}
    body |= {"build": {"secrets": build}} if build else {}
    stack = resolve_target_stack(session, stack)
    _warn_of_likely_secrets(session, stack, service, variables)
    submit_stack_settings_change(session, stack, body, **options)


def _warn_of_likely_secrets(session: Session, stack: str, service: str | None, variables: Mapping[str, Any]) -> None:
    """Warn about values that look like secrets but will be stored as plain text, unless the user passed --no-secret."""
    names = [
        name
        for name, change in variables.items()
        if change
        and change["secret"] is None
        and not change.get("expand")
        and is_probably_secret(name, change["value"])
    ]
    if not names:
        return
    try:
        rows = fetch_stack_settings(session, stack)["variables"]
    except ApiError as error:
        # A new stack has no settings yet. A missing permission is reported by the change itself.
        if error.status not in (403, 404):
            raise
        rows = []
    # A secret variable stays secret without the flag.
    secret = {row["name"] for row in rows if row["secret"] and row["service"] == (service and service.lower())}
    if plain := [name for name in names if name not in secret]:
        subject = "looks like a secret, but is" if len(plain) == 1 else "look like secrets, but are"
        warn(f"{', '.join(plain)} {subject} stored as plain text; repeat the command with --secret, or --no-secret")


@env.command("set")
@click.argument("assignments", nargs=-1, required=True, metavar="NAME=VALUE...")
@_add_secret_option
@click.option(
    "--build/--no-build",
    default=None,
    help="Give the variables to the install and build steps, as build secrets (default: as before).",
)
@click.option("--expand", is_flag=True, help="Fill ${NAME} at each deploy, as with an added database's URL or parts.")
@click.option(
    "--override-database/--no-override-database",
    default=None,
    help="Give an added database's clients this value instead of its URL (default: as before).",
)
@_add_change_options
@pass_session
def set_variables(
    session: Session,
    assignments: Sequence[str],
    secret: bool | None,
    build: bool | None,
    expand: bool,
    override_database: bool | None,
    **options: Any,
) -> None:
    """Set variables, and deploy them.

    With --secret and a single NAME without a value, the value is prompted for or read from standard input. Otherwise,
    --build and --no-build take the NAME of an existing variable, or of an added database's URL.

    \b
    hivemind env set -n shop --expand 'BROKER=${REDIS_URL}/1'
    hivemind env set -n shop --build --secret NPM_TOKEN
    hivemind env set -n shop --build DATABASE_URL
    """
    # Send these fields only if set, because older nodes reject them.
    flags = {"expand": True} if expand else {}
    flags |= {} if override_database is None else {"override_database": override_database}
    if build is not None and options["service"] is not None:
        raise click.UsageError("--build is for stack variables, because all services share one build: omit --service")
    values, marks = {}, dict[str, bool]()
    for number, text in enumerate(assignments, 1):
        name, has_value, value = text.partition("=")
        marks |= {} if build is None else {name: build}
        if not has_value and build is not None and secret is None and not flags and "=" not in "".join(assignments):
            continue
        if not has_value and not (secret and len(assignments) == 1):
            # Do not quote the argument in the error, because it may be the second half of a password.
            raise click.UsageError(f"argument {number}: expected NAME=VALUE; quote a value that contains spaces")
        values[name] = value if has_value else _read_secret_value()
    _change_variables(
        session, {name: {"value": text, "secret": secret, **flags} for name, text in values.items()}, marks, **options
    )


def _read_secret_value() -> str:
    try:
        text = decode_secret(read_secret_value(None, keep_newline=True), "standard input")
    except BadSecretFile as error:
        raise click.UsageError(str(error)) from None
    line = text.removesuffix("\n").removesuffix("\r")
    return text if "\n" in line else line


@env.command()
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@_add_change_options
@pass_session
def unset(session: Session, names: Sequence[str], **options: Any) -> None:
    """Remove variables, so that the values in the stack's files apply again."""
    _change_variables(session, dict.fromkeys(names), **options)


@env.command("import")
@click.argument("file", default=".env", type=click.Path(path_type=Path, allow_dash=True))
@_add_secret_option
@_add_change_options
@pass_session
def import_variables(session: Session, file: Path, secret: bool | None, **options: Any) -> None:
    """Set the variables in FILE (default: .env), or in standard input with -. Other variables stay.

    Values may name the variables of added databases, as with `env set --expand`.
    """
    try:
        content = decode_file(read_file(file))
        known = (
            fetch_stack_variables(session, resolve_target_stack(session, options["stack"])).variables
            if "$" in content
            else {}
        )
        kept = [name.removeprefix(FALLBACK_PREFIX) for name in known if name.startswith(DATABASE_PREFIX)]
        values, warnings, templates = parse_standalone_env_file(content, kept)
    except (ComposeError, TooLarge, ValueError) as error:
        raise click.UsageError(f"{file}: {error}") from None
    if not values:
        raise click.UsageError(f"{file}: expected lines such as NAME=value, found none")
    for text in warnings:
        warn(f"{file}: {text}")
    changes: dict[str, object] = {name: {"value": text, "secret": secret} for name, text in values.items()}
    for name in templates:
        rest = expand_variable_references(values[name], {})
        if secret and len(rest) >= MIN_SECRET_LENGTH:
            warn(f"{file}: {name} is secret, so the database variables in it are empty; set it with `env set --expand`")
            changes[name] = {"value": rest, "secret": True}
        else:
            # This need not be secret, because specs never show the database's password itself.
            changes[name] = {"value": values[name], "secret": False if secret else secret, "expand": True}
    _change_variables(session, changes, **options)
