"""The ``hivemind admin config`` commands, which get and set cluster-wide settings."""

import fnmatch
import json
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.request_commands import add_request
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.notes_and_exit_codes import ExitCode
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {"KEY": "key", "VALUE": "value", "DEFAULT": "default", "EXPECTED": "expected", "WHAT": "description"}


@click.group()
def config() -> None:
    """Manage cluster-wide settings. Changes apply to all nodes immediately."""


@config.command()
@click.argument("key", default="*")
@pass_session
def get(session: Session, key: str) -> None:
    """Show the settings that match KEY, such as `scheduler.strategy` or `scheduler.*` (default: all)."""
    rows = fetch_all_rows(session, "/config", "settings")
    matches = [row for row in rows if fnmatch.fnmatchcase(row["key"], key)]
    if not matches:
        click.echo(f"hivemind: setting {key!r} not found; `hivemind admin config get` lists all settings", err=True)
        raise SystemExit(ExitCode.NOT_FOUND)
    if len(matches) == 1 and matches[0]["key"] == key:
        print_in_output_format(session.output, matches[0])
    else:
        print_in_output_format(session.output, matches, _COLUMNS)


@config.command("set")
@click.argument("key")
@click.argument("value")
@pass_session
def set_(session: Session, key: str, value: str) -> None:
    """Change a setting: `hivemind admin config set scheduler.strategy BestFit`."""
    print_in_output_format(
        session.output,
        session.ask(lambda client: client.put(f"/config/{key}", {"value": _parse_json_scalar_or_text(value)})),
    )


add_request(config, "unset", "DELETE", "/config/{key}", "Reset a setting to its default.")


def _parse_json_scalar_or_text(text: str) -> Any:
    """Parse `text` as a JSON number or boolean. Any other text is returned as a string."""
    try:
        value = json.loads(text)
    except ValueError:
        return text
    return value if isinstance(value, bool | int | float) else text
