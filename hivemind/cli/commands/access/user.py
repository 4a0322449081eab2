"""``hivemind user …``."""

from __future__ import annotations

from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.password_input import ask_password, password_stdin_option, read_password
from hivemind.cli.templates.verbs import add_list, add_request
from hivemind.terminal.printing import show

_COLUMNS = {"ID": "id", "ROLE": "role", "GROUPS": "groups", "TOTP": "totp", "CREATED": "created_at"}


@click.group()
def user() -> None:
    """Manage users."""


add_list(user, "/users", "users", _COLUMNS, "List the users.")
add_request(user, "info", "GET", "/users/{user_id}", "Show one user.")


@user.command()
@click.argument("username")
@click.option("--role", default="viewer", show_default=True, help="viewer, operator, admin or a custom role.")
@click.option("--password", envvar="HIVEMIND_NEW_PASSWORD", help="Prompted for if not given.")
@password_stdin_option
@pass_session
def create(session: Session, username: str, role: str, password: str | None, password_stdin: bool) -> None:
    """Create a user."""
    password = read_password() if password_stdin else password or _ask_new_password()
    body = {"username": username, "role": role, "password": password}
    show(session.output, session.ask(lambda client: client.post("/users", body)))


add_request(user, "delete", "DELETE", "/users/{user_id}", "Delete a user, and revoke the user's tokens and API keys.")


@user.command()
@click.argument("user_id")
@click.argument("role")
@pass_session
def role(session: Session, user_id: str, role: str) -> None:
    """Change the role of a user."""
    show(session.output, session.ask(lambda client: client.put(f"/users/{user_id}/role", {"role": role})))


@user.command()
@click.argument("user_id")
@click.option("--own", is_flag=True, help="Change your own password; also prompts for the current one.")
@click.option("--keep-api-keys", is_flag=True, help="Leave the user's API keys valid.")
@password_stdin_option
@pass_session
def password(session: Session, user_id: str, own: bool, keep_api_keys: bool, password_stdin: bool) -> None:
    """Change the password of a user, and revoke the user's tokens and API keys."""
    body: dict[str, Any] = {"keep_api_keys": True} if keep_api_keys else {}
    if own:
        body["current_password"] = ask_password("Current password")
    body["password"] = read_password() if password_stdin else _ask_new_password()
    show(session.output, session.ask(lambda client: client.put(f"/users/{user_id}/password", body)))


def _ask_new_password() -> str:
    return ask_password("New password", twice=True)
