"""The ``hivemind api-key`` commands, which list, create and revoke API keys."""

from collections.abc import Mapping, Sequence
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.request_commands import MULTIPLE_NAMES, add_list_command, run_for_each_name
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {
    "ID": "id",
    "NAME": "name",
    "ROLE": "role",
    "BY": "created_by",
    "EXPIRES": "expires_at",
    "LAST USED": "last_used",
}


@click.group("api-key")
def api_key() -> None:
    """Manage API keys. A key has at most the permissions of its creator."""


add_list_command(api_key, "/auth/api-keys", "api_keys", _COLUMNS, "List your API keys (admins: all keys).")


@api_key.command()
@click.argument("name")
@click.option("--role", help="Role of the key, at most your own (default: your own, and your roles in tenants).")
@click.option(
    "--expires-in", help="Lifetime, such as 30d or 12h (default: unlimited, or the lifetime of the key in use)."
)
@pass_session
def create(session: Session, name: str, role: str | None, expires_in: str | None) -> None:
    """Create an API key. The key is shown only once."""
    body = {"name": name, "role": role, "expires_in": expires_in}
    print_in_output_format(session.output, session.ask(lambda client: client.post("/auth/api-keys", body)))


@api_key.command()
@click.argument("key", **MULTIPLE_NAMES)
@pass_session
def delete(session: Session, key: Sequence[str]) -> None:
    """Revoke API keys by name or ID, and all keys that were created with them."""
    ids = _resolve_key_ids(fetch_all_rows(session, "/auth/api-keys", "api_keys"), key)
    run_for_each_name(session, ids, lambda client, key_id: client.delete(f"/auth/api-keys/{path_part(key_id)}"))


def _resolve_key_ids(keys: Sequence[Mapping[str, Any]], given: Sequence[str]) -> list[str]:
    """Resolve API key names or IDs to IDs.

    Raises click.UsageError if several keys have the same name. Unknown values are passed through, for the API to
    reject.
    """
    ids = []
    for text in given:
        named = [str(key["id"]) for key in keys if key["name"] == text]
        if len(named) > 1 and text not in (key["id"] for key in keys):
            raise click.UsageError(f"{len(named)} API keys have the name {text!r}; expected an ID: {', '.join(named)}")
        ids.append(text if not named or text in (key["id"] for key in keys) else named[0])
    return ids
