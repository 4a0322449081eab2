"""The ``hivemind login``, ``whoami`` and ``logout`` commands."""

import os
from functools import partial
from typing import Any

import click
from click.core import ParameterSource
from msgspec.structs import replace

from hivemind.cli.connection import saved_contexts as contexts
from hivemind.cli.connection.connection_target import (
    FINGERPRINT_VARIABLE,
    ConnectionTarget,
    choose_login_target,
    find_pinned_target,
)
from hivemind.cli.connection.node_failover import choose_reachable_node
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.password_input import (
    ask_password,
    code_option,
    password_stdin_option,
    prompt_two_factor_code,
    read_password_from_stdin,
)
from hivemind.client import ApiError, ServerUnreachable, UntrustedServer
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
lazy from hivemind.cli.commands.access.single_sign_on import can_open_browser, run_sso_login


@click.command()
@click.argument("registry", required=False, metavar="")
@click.option("--username", "-u", envvar="HIVEMIND_USERNAME", default="admin", show_default=True)
@click.option("--password", "-p", envvar="HIVEMIND_PASSWORD", help="Prompted for if not given.")
@click.option("--context", "name", help="Name of the new context (default: the server's host).")
@click.option(
    "--ca-fingerprint",
    envvar=FINGERPRINT_VARIABLE,
    help="Expected CA fingerprint, from `hivemind admin ca --fingerprint` on a node.",
)
@click.option("--sso", is_flag=True, help="Log in with single sign-on (OpenID Connect) in a browser.")
@click.option("--provider", help="The provider for --sso, if the cluster has several.")
@click.option("--no-browser", is_flag=True, help="With --sso: print the login URL, and prompt for the resulting code.")
@code_option
@password_stdin_option
@partial(pass_session, with_context=False)
def login(
    session: Session,
    registry: str | None,
    username: str,
    password: str | None,
    password_stdin: bool,
    code: str | None,
    name: str | None,
    ca_fingerprint: str | None,
    sso: bool,
    provider: str | None,
    no_browser: bool,
) -> None:
    """Log in, and save the server and token as a context. `hivemind context` switches between clusters.

    The first login pins the cluster's CA. All later commands use TLS and accept only this cluster's nodes. If the saved
    node is down, they fail over to another.
    """
    if registry is not None:
        raise click.UsageError(
            f"expected no argument: `hivemind registry login {registry}` is for image registries, and `hivemind login"
            " --server URL` for clusters"
        )
    sso = sso or no_browser or provider is not None
    source = click.get_current_context().get_parameter_source
    if sso and (password_stdin or ParameterSource.COMMANDLINE in (source("username"), source("password"))):
        raise click.UsageError("--sso: expected no user name and no password; the provider asks for them")
    if password_stdin:
        password = read_password_from_stdin()
    link = _choose_login_connection(session, ca_fingerprint)
    if sso:
        has_browser = not no_browser and can_open_browser()
        _save_login_context(
            session, link, name, run_sso_login(replace(session, given_link=link), provider, has_browser=has_browser)
        )
        return
    secret = password or ask_password("Password")
    _save_login_context(
        session, link, name, _log_in_with_password(replace(session, given_link=link), username, secret, code)
    )


def _save_login_context(session: Session, link: ConnectionTarget, name: str | None, data: dict[str, Any]) -> None:
    """Save the token and servers from a login response as the context `name`."""
    # Older versions do not return the list of servers.
    contexts.save_login(name, session.server, data["token"], link.newest_ca, data.get("servers", ()) if link.ca else ())
    click.echo(f"Logged in to {','.join(link.servers)} as {data['username']} until {data['expires_at']}")
    if data.get("must_enrol"):
        click.echo("This cluster requires two-factor authentication: run `hivemind totp enable` first.", err=True)


def _log_in_with_password(session: Session, username: str, password: str, code: str | None) -> Any:
    """Log in with a password, and return the response. Prompts for a 2FA code if one is required and missing."""
    body = {"username": username, "password": password} | ({"code": code} if code else {})
    try:
        return session.ask(lambda client: client.post("/auth/login", body), anonymous=True)
    except ApiError as error:
        if error.code != "code_required":
            raise
    return _log_in_with_password(session, username, password, prompt_two_factor_code())


def _choose_login_connection(session: Session, fingerprint: str | None) -> ConnectionTarget:
    """Return the connection settings for logging in.

    If the node from the last login is unreachable, fail over to another node of the same cluster.
    """
    try:
        return choose_login_target(session.servers, fingerprint)
    except UntrustedServer:
        raise
    except ServerUnreachable:
        pinned = find_pinned_target(session.servers) if session.fails_over and not fingerprint else None
        if pinned is None:
            raise
        link, connection = choose_reachable_node(pinned)
        if connection is not None:
            connection.close()
        if link is pinned:
            raise
        return link


@click.command()
@pass_session
def whoami(session: Session) -> None:
    """Show the current user, role and server."""
    answer = session.ask(lambda client: client.get("/auth/me"))
    print_in_output_format(session.output, {**answer, "server": ",".join(session.link.servers)})


@click.command()
@pass_session
def logout(session: Session) -> None:
    """Log out: revoke the token and delete the saved copy."""
    try:
        extract_and_print_warnings("table", session.ask(lambda client: client.post("/auth/logout")))
    except ApiError as error:
        if error.status != 401:
            raise
    if not os.environ.get("HIVEMIND_TOKEN"):
        contexts.forget_current_token()
    click.echo("Logged out")
