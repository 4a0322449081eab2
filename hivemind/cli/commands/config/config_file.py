"""The ``hivemind config-file`` commands, which manage the config files that containers can mount."""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any
lazy import base64

import click

from hivemind.cli.commands.config.keyed_data import add_key_value_options, create_object_per_key, read_key_value_flags
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.secret_and_config_input import DATA_FILE, encode_data_field, read_file
from hivemind.cli.specs.short_syntax import parse_key_value
from hivemind.cli.templates.request_commands import add_list_command, add_request, add_versions_command
from hivemind.client.address import path_part
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {"NAME": "name", "VERSION": "version", "UPDATED": "updated_at", "DESCRIPTION": "description"}
_PATH = "/config-files"
_description = click.option("--description", help="Description of the file.")
_label = click.option("--label", "-l", multiple=True, metavar="KEY=VALUE", help="Set a label (repeatable).")


@click.group("config-file")
def config_file() -> None:
    """Manage config files, which containers read as files or variables.

    \b
    hivemind config-file create nginx.conf ./nginx.conf

    For cluster settings, see `hivemind admin config`.
    """


add_list_command(config_file, _PATH, "config_files", _COLUMNS, "List config files.")
add_request(config_file, "info", "GET", _PATH + "/{name}", "Show a config file and what uses it, without its contents.")


def _make_config_file_body(file: Path | None, description: str | None, label: Sequence[str]) -> dict[str, Any]:
    body: dict[str, Any] = {} if description is None else {"description": description}
    if label:
        body["labels"] = dict(parse_key_value("--label", text) for text in label)
    return body if file is None else body | encode_data_field("content", read_file(file))


@config_file.command()
@click.argument("name")
@click.argument("file", type=DATA_FILE, required=False)
@_description
@_label
@add_key_value_options
@pass_session
def create(
    session: Session,
    name: str,
    file: Path | None,
    literals: Sequence[str],
    files: Sequence[str],
    env_files: Sequence[Path],
    **options: Any,
) -> None:
    """Create a config file from FILE (`-`: standard input)."""
    if (file is None) != bool(literals or files or env_files):
        raise click.UsageError("expected either FILE or --from-literal, --from-file and --from-env-file")
    if file is None:
        values = read_key_value_flags(literals, files, env_files)
        bodies = {
            key: {**_make_config_file_body(None, **options), **encode_data_field("content", value)}
            for key, value in values.items()
        }
        create_object_per_key(session, _PATH, name, bodies)
        return
    body = {"name": name, **_make_config_file_body(file, **options)}
    print_in_output_format(session.output, session.ask(lambda client: client.post(_PATH, body)))


@config_file.command()
@click.argument("name")
@click.argument("file", type=DATA_FILE, required=False)
@_description
@_label
@click.option(
    "--approve",
    type=click.IntRange(min=1),
    metavar="VERSION",
    help="Let deploys with node access reuse this version, whoever wrote it.",
)
@pass_session
def update(session: Session, name: str, file: Path | None, approve: int | None, **options: Any) -> None:
    """Update a config file's contents from FILE (`-`: standard input), or its description.

    Apps and jobs that do not pin a version get the new contents.
    """
    body = _make_config_file_body(file, **options) | ({} if approve is None else {"approve": approve})
    if not body:
        raise click.UsageError("expected FILE, --description, --label or --approve")
    print_in_output_format(session.output, session.ask(lambda client: client.put(f"{_PATH}/{path_part(name)}", body)))


@config_file.command()
@click.argument("name")
@click.option("--version", type=click.IntRange(min=1), help="Version to print (default: the newest).")
@pass_session
def cat(session: Session, name: str, version: int | None) -> None:
    """Print the contents of a config file."""
    query = {} if version is None else {"version": version}
    answer = session.ask(lambda client: client.get(f"{_PATH}/{path_part(name)}/content", **query))
    content = answer["content"]
    data = base64.b64decode(content) if answer["encoding"] == "base64" else content.encode()
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


add_versions_command(config_file, _PATH, "List a config file's versions, newest first.")
add_request(config_file, "rm", "DELETE", _PATH + "/{name}", "Delete an unused config file.")
