"""The ``hivemind user`` commands, which manage users, their roles and their passwords."""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.password_input import ask_password, password_stdin_option, read_password_from_stdin
from hivemind.cli.templates.data_loss import add_yes_option, confirm_if_interactive, may_ask
from hivemind.cli.templates.request_commands import MULTIPLE_NAMES, add_list_command, add_request, run_for_each_name
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows_async
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.client import ApiError
lazy from hivemind.client._async.requests import AsyncRequests

_COLUMNS = {"ID": "id", "ROLE": "role", "GROUPS": "groups", "TOTP": "totp", "CREATED": "created_at"}


@click.group()
def user() -> None:
    """Manage users."""


add_list_command(user, "/users", "users", _COLUMNS, "List users.")
add_request(user, "info", "GET", "/users/{user_id}", "Show a user.")


@user.command()
@click.argument("username")
@click.option("--role", default="viewer", show_default=True, help="viewer, operator, admin or a custom role.")
@click.option("--password", envvar="HIVEMIND_NEW_PASSWORD", help="Prompted for if not given.")
@password_stdin_option
@pass_session
def create(session: Session, username: str, role: str, password: str | None, password_stdin: bool) -> None:
    """Create a user."""
    password = read_password_from_stdin() if password_stdin else password or _ask_new_password()
    body = {"username": username, "role": role, "password": password}
    print_in_output_format(session.output, session.ask(lambda client: client.post("/users", body)))


@user.command()
@click.argument("user_id", **MULTIPLE_NAMES)
@click.option("--hand-to", metavar="USER", help="New owner of the user's automations.")
@add_yes_option
@pass_session
def delete(session: Session, user_id: Sequence[str], hand_to: str | None, yes: bool) -> None:
    """Delete a user, and revoke their tokens and API keys.

    Without --hand-to, the user's automations stop if they fetch external code, send data out or have node access. You
    become the owner of the rest.
    """

    async def delete_one(client: AsyncRequests, name: str) -> Any:
        if may_ask(yes=yes) and (owned := await _list_owned_automations(client, name)):
            for each in owned:
                fate = f"passes to {hand_to}" if hand_to else "stops" if each["stops_with_owner"] else "passes to you"
                title = "/".join(filter(None, (each["namespace"], each["name"])))
                print_note(f"{each['kind']} {title} {fate}")
            confirm_if_interactive(f"Delete {name}?" if hand_to else f"Delete {name} without --hand-to?", yes=yes)
        return await client.delete(f"/users/{path_part(name)}", hand_to=hand_to)

    run_for_each_name(session, user_id, delete_one)


async def _list_owned_automations(client: AsyncRequests, name: str) -> list[dict[str, Any]]:
    """Return the automations, such as pipelines, that a user owns or that rely on the user's permissions.

    The list is empty if the cluster runs an older Hivemind version without this API.
    """
    try:
        rows = await fetch_all_rows_async(client, "/owners", "objects")
    except ApiError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return []
    return [
        row
        for row in rows
        if name in (row["owner"], *row.get("chosen_by", {}).values())
        or (row["granted_by"] == name and row["stops_with_owner"])
    ]


@user.command()
@click.argument("user_id")
@click.argument("role")
@pass_session
def role(session: Session, user_id: str, role: str) -> None:
    """Change a user's role."""
    print_in_output_format(
        session.output, session.ask(lambda client: client.put(f"/users/{user_id}/role", {"role": role}))
    )


@user.command()
@click.argument("user_id")
@click.option("--own", is_flag=True, help="Prompt for the current password (default: for your own account).")
@click.option("--keep-api-keys", is_flag=True, help="Keep the user's API keys valid.")
@password_stdin_option
@pass_session
def password(session: Session, user_id: str, own: bool, keep_api_keys: bool, password_stdin: bool) -> None:
    """Change a user's password, and revoke their tokens and API keys."""
    body: dict[str, Any] = {"keep_api_keys": True} if keep_api_keys else {}
    if own or session.ask(lambda client: client.get("/auth/me"))["user_id"] == user_id:
        body["current_password"] = ask_password("Current password")
    body["password"] = read_password_from_stdin() if password_stdin else _ask_new_password()
    print_in_output_format(session.output, session.ask(lambda client: client.put(f"/users/{user_id}/password", body)))


def _ask_new_password() -> str:
    return ask_password("New password", twice=True)
