"""``hivemind login``, ``whoami`` and ``logout``."""

from __future__ import annotations

import os
from functools import partial

import click
from msgspec.structs import replace

from hivemind.cli.connection import saved_contexts as contexts
from hivemind.cli.connection.link import FINGERPRINT_VARIABLE, Link, find_pinned_link, make_login_link
from hivemind.cli.connection.other_nodes import choose_node
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.password_input import ask_password, password_stdin_option, read_password
from hivemind.cli.output.printing import show
from hivemind.client import ApiError, ServerUnreachable, UntrustedServer


@click.command()
@click.argument("registry", required=False, metavar="")
@click.option("--username", "-u", envvar="HIVEMIND_USERNAME", default="admin", show_default=True)
@click.option("--password", "-p", envvar="HIVEMIND_PASSWORD", help="Prompted for if not given.")
@click.option("--context", "name", help="Name under which to save the cluster (default: the server's host).")
@click.option(
    "--ca-fingerprint",
    envvar=FINGERPRINT_VARIABLE,
    help="Accept only the cluster with this CA; `hivemind admin ca --fingerprint` on a node prints it.",
)
@password_stdin_option
@partial(pass_session, with_context=False)
def login(
    session: Session,
    registry: str | None,
    username: str,
    password: str | None,
    password_stdin: bool,
    name: str | None,
    ca_fingerprint: str | None,
) -> None:
    """Log in, and save the server and the token for all commands. `hivemind context` changes between clusters.

    The first login pins the cluster's CA. From then on, all commands use TLS and accept only the nodes of this cluster.
    If the node of the login is off, they use another one.
    """
    if registry is not None:
        raise click.UsageError(
            f"expected no argument: `hivemind registry login {registry}` is for image registries, and `hivemind login"
            " --server URL` for clusters"
        )
    if password_stdin:
        password = read_password()
    link = _choose_link(session, ca_fingerprint)
    secret = password or ask_password("Password")
    body = {"username": username, "password": secret}

    data = replace(session, given_link=link).ask(lambda client: client.post("/auth/login", body), anonymous=True)
    # Nodes of older versions name no other nodes.
    contexts.log_in(name, session.server, data["token"], link.ca, data.get("servers", ()) if link.ca else ())
    click.echo(f"Logged in to {','.join(link.servers)} as {data['username']} until {data['expires_at']}")


def _choose_link(session: Session, fingerprint: str | None) -> Link:
    """Return the link of a login; if the node of the last login is off, to another node of its cluster."""
    try:
        return make_login_link(session.servers, fingerprint)
    except UntrustedServer:
        raise
    except ServerUnreachable:
        pinned = find_pinned_link(session.servers) if session.fails_over and not fingerprint else None
        if pinned is None:
            raise
        link, connection = choose_node(pinned)
        if connection is not None:
            connection.close()
        if link is pinned:
            raise
        return link


@click.command()
@pass_session
def whoami(session: Session) -> None:
    """Show as which user, with which role, and at which server the commands run."""
    answer = session.ask(lambda client: client.get("/auth/me"))
    show(session.output, {**answer, "server": ",".join(session.link.servers)})


@click.command()
@pass_session
def logout(session: Session) -> None:
    """Log out: revoke the token, and delete the saved copy."""
    try:
        session.ask(lambda client: client.post("/auth/logout"))
    except ApiError as error:
        if error.status != 401:
            raise
    if not os.environ.get("HIVEMIND_TOKEN"):
        contexts.log_out()
    click.echo("Logged out")
