"""The ``hivemind cluster keys`` commands, which manage the keys that encrypt gossip."""

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.request_commands import add_request
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {"KEY": "fingerprint", "IN USE": "in_use", "USED BY": "used_by", "HELD BY": "held_by"}


@click.group()
def keys() -> None:
    """Manage gossip encryption keys.

    `rotate` replaces the key in one step. To rotate manually, install a new key, use it, and remove the old one; each
    command waits for all members. Keys are identified by fingerprint.
    """


@keys.command("ls")
@as_list_command(_COLUMNS)
def ls(session: Session) -> list[Row]:
    """List the keys, and the members that use and accept them."""
    rows = fetch_all_rows(session, "/cluster/keys", "keys")
    if rows and rows[0]["unanswered"]:
        click.echo(f"no response from: {', '.join(rows[0]['unanswered'])}", err=True)
    return rows


@keys.command()
@click.argument("key", required=False)
@pass_session
def install(session: Session, key: str | None) -> None:
    """Make all members accept KEY (32 bytes in base64; default: a new random key)."""
    print_in_output_format(session.output, session.ask(lambda client: client.post("/cluster/keys", {"key": key})))


add_request(keys, "use", "POST", "/cluster/keys/{fingerprint}/use", "Make all members encrypt with this key.")
add_request(keys, "remove", "DELETE", "/cluster/keys/{fingerprint}", "Make all members reject this key.")
add_request(keys, "rotate", "POST", "/cluster/rotate-keys", "Replace all keys with a new one.")
