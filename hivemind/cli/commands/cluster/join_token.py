"""The ``hivemind cluster token`` commands, which manage the tokens with which new nodes join."""

import sys

import click

from hivemind.cli.commands.cluster.install_source import find_install_source
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.request_commands import add_list_command, add_request
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format

_COLUMNS = {
    "ID": "id",
    "DESCRIPTION": "description",
    "EXPIRES": "expires_at",
    "USES": "uses",
    "USED BY": "used_by",
    "BY": "created_by",
}


@click.group(invoke_without_command=True)
@click.option("--once", is_flag=True, help="Create a single-use token instead of printing the cluster's token.")
@click.option("--ttl", help="Create a token that expires after this time, such as 1h.")
@click.option("--command", is_flag=True, help="Print the full command that installs and joins another machine.")
@pass_session
def token(session: Session, once: bool, ttl: str | None, command: bool) -> None:
    """Print the token for joining new nodes, or manage join tokens.

    \b
    hivemind cluster token                            the cluster's token, which never expires
    hivemind cluster token rotate                     replace it and invalidate the old one
    hivemind cluster token --once --ttl 1h            a single-use token that expires
    """
    subcommand = click.get_current_context().invoked_subcommand
    if subcommand is not None and (once or command or ttl is not None):
        raise click.UsageError(f"--once, --ttl and --command cannot be used with {subcommand!r}")
    if subcommand is None:
        if once or ttl is not None:
            body = {"expires_in": ttl, "uses": 1 if once else None}
            text = session.ask(lambda client: client.post("/cluster/join-tokens", body))["token"]
        else:
            text = session.ask(lambda client: client.get("/cluster/token"))["token"]
        click.echo(_make_install_command(session, text) if command else text)
        if not command:
            _print_install_hint(session, text)


def _print_install_hint(session: Session, text: str) -> None:
    """Print the install command for the token, but only if the output is a terminal."""
    if sys.stdout.isatty():
        command = _make_install_command(session, text)
        click.echo(f"\nTo install Hivemind on another machine and join it:\n\n    {command}", err=True)


def _make_install_command(session: Session, text: str) -> str:
    """Return the command that installs Hivemind on another machine and joins it with the token `text`."""
    source = session.ask(find_install_source)
    if source.public_key_pin is not None:
        # -k skips only the CA check, since the new machine does not know the CA. curl still checks the pin.
        options = f"-fsSk --pinnedpubkey {source.public_key_pin}"
    else:
        options = "-fsS"
        if source.url.startswith("http:"):
            print_note("warning: this node does not use TLS, so others on the network can change the install script")
    return f"curl {options} {source.url}/install | sh -s -- --token {text}"


@token.command()
@pass_session
def rotate(session: Session) -> None:
    """Rotate the cluster's join token, and print the new one.

    The old token and the `cluster_secret` setting no longer admit new nodes. Existing nodes are not affected.
    """
    response = session.ask(lambda client: client.post("/cluster/token/rotate"))
    click.echo(extract_and_print_warnings("table", response)["token"])


@token.command()
@click.option("--ttl", "--expires-in", help="Lifetime, such as 24h or 30m (default: unlimited).")
@click.option("--uses", type=click.IntRange(min=1), help="Maximum number of joins (default: unlimited).")
@click.option("--description", default="", help="Description of the token.")
@pass_session
def create(session: Session, ttl: str | None, uses: int | None, description: str) -> None:
    """Create a join token. It is shown only once."""
    body = {"expires_in": ttl, "uses": uses, "description": description}
    answer = session.ask(lambda client: client.post("/cluster/join-tokens", body))
    if session.output == "table":
        click.echo(answer["token"])
        _print_install_hint(session, answer["token"])
    else:
        print_in_output_format(session.output, answer)


add_list_command(token, "/cluster/join-tokens", "join_tokens", _COLUMNS, "List the join tokens made with `create`.")
add_request(token, "delete", "DELETE", "/cluster/join-tokens/{token_id}", "Revoke a join token.")
