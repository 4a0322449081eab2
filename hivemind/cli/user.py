"""``hivemind user …``."""

from __future__ import annotations

from typing import Any

import click

from hivemind.cli.output import show
from hivemind.cli.password_input import asked_password, password_on_stdin, password_stdin_option
from hivemind.cli.session import Session, session_options
from hivemind.cli.verbs import add_list, add_request

_COLUMNS = {"ID": "id", "ROLE": "role", "GROUPS": "groups", "CREATED": "created_at"}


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
@session_options
def create(session: Session, username: str, role: str, password: str | None, password_stdin: bool) -> None:
    """Create a user."""
    password = password_on_stdin() if password_stdin else password or _new_password()
    body = {"username": username, "role": role, "password": password}
    show(session.output, session.ask(lambda client: client.post("/users", body)))


add_request(user, "delete", "DELETE", "/users/{user_id}", "Delete a user, and revoke the user's tokens and API keys.")


@user.command()
@click.argument("user_id")
@click.argument("role")
@session_options
def role(session: Session, user_id: str, role: str) -> None:
    """Change the role of a user."""
    show(session.output, session.ask(lambda client: client.put(f"/users/{user_id}/role", {"role": role})))


@user.command()
@click.argument("user_id")
@click.option("--own", is_flag=True, help="Change your own password; also prompts for the current one.")
@click.option("--keep-api-keys", is_flag=True, help="Leave the user's API keys valid.")
@password_stdin_option
@session_options
def password(session: Session, user_id: str, own: bool, keep_api_keys: bool, password_stdin: bool) -> None:
    """Change the password of a user, and revoke the user's tokens and API keys."""
    body: dict[str, Any] = {"keep_api_keys": True} if keep_api_keys else {}
    if own:
        body["current_password"] = asked_password("Current password")
    body["password"] = password_on_stdin() if password_stdin else _new_password()
    show(session.output, session.ask(lambda client: client.put(f"/users/{user_id}/password", body)))


def _new_password() -> str:
    return asked_password("New password", twice=True)
