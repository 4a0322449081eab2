"""The ``hivemind totp`` commands, which manage two-factor authentication."""

import sys
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.password_input import (
    ask_password,
    code_option,
    password_stdin_option,
    prompt_two_factor_code,
    read_password_from_stdin,
)
from hivemind.cli.templates.request_commands import add_request
from hivemind.client import ApiError
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format


@click.group()
def totp() -> None:
    """Manage two-factor authentication (2FA) with an authenticator app."""


@totp.command()
@password_stdin_option
@pass_session
def enable(session: Session, password_stdin: bool) -> None:
    """Set up two-factor authentication: show the secret for an authenticator app, and prompt for its first code.

    Without a terminal, finish with `hivemind totp confirm CODE`. The dashboard shows the secret as a QR code.
    """
    body = {"password": _read_or_prompt_password(password_stdin)}
    print_in_output_format(session.output, session.ask(lambda client: client.post("/auth/totp", body)))
    if password_stdin or not sys.stdin.isatty():
        click.echo("Add the secret to your authenticator app, then run `hivemind totp confirm CODE`.", err=True)
        return None
    click.echo("Add the secret to your authenticator app.", err=True)
    while True:
        try:
            return _confirm_enrolment(session, prompt_two_factor_code("Code"))
        except ApiError as error:
            if error.status != 403:
                raise
            click.echo(error.message, err=True)


@totp.command()
@click.argument("code")
@pass_session
def confirm(session: Session, code: str) -> None:
    """Finish `totp enable` with the first code, and print the recovery codes."""
    _confirm_enrolment(session, code)


@totp.command()
@code_option
@password_stdin_option
@pass_session
def recovery_codes(session: Session, code: str | None, password_stdin: bool) -> None:
    """Replace your recovery codes and print the new ones."""
    body = {"password": _read_or_prompt_password(password_stdin), "code": code or prompt_two_factor_code()}
    _show_recovery_codes(session, session.ask(lambda client: client.post("/auth/totp/recovery-codes", body)))


@totp.command()
@code_option
@password_stdin_option
@pass_session
def disable(session: Session, code: str | None, password_stdin: bool) -> None:
    """Disable your two-factor authentication, for example to change devices. Ends all your sessions."""
    body = {"password": _read_or_prompt_password(password_stdin), "code": code or prompt_two_factor_code()}
    print_in_output_format(session.output, session.ask(lambda client: client.post("/auth/totp/disable", body)))


add_request(
    totp,
    "reset",
    "DELETE",
    "/users/{user_id}/totp",
    "Reset two-factor authentication for a user who has lost the device.",
)


def _read_or_prompt_password(from_stdin: bool) -> str:
    return read_password_from_stdin() if from_stdin else ask_password("Password")


def _confirm_enrolment(session: Session, code: str) -> None:
    _show_recovery_codes(session, session.ask(lambda client: client.post("/auth/totp/confirm", {"code": code})))


def _show_recovery_codes(session: Session, answer: dict[str, Any]) -> None:
    if session.output != "table":
        print_in_output_format(session.output, answer)
        return
    extract_and_print_warnings(session.output, answer)
    click.echo(f"{answer['message']}. Each of these recovery codes works once; they are shown only now:", err=True)
    click.echo("\n".join(answer["recovery_codes"]))
