"""The ``hivemind group`` commands, which manage user groups and their roles."""

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.request_commands import add_list_command, add_request
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {"NAME": "name", "ROLES": "roles", "MEMBERS": "members", "CREATED": "created_at"}


@click.group()
def group() -> None:
    """Manage user groups. Members get the group's roles in addition to their own."""


add_list_command(group, "/groups", "groups", _COLUMNS, "List groups.")
add_request(group, "info", "GET", "/groups/{name}", "Show a group.")


@group.command()
@click.argument("name")
@click.option("--role", "roles", multiple=True, help="Role of the members (repeatable).")
@click.option("--member", "members", multiple=True, help="User ID of a member (repeatable).")
@pass_session
def create(session: Session, name: str, roles: tuple[str, ...], members: tuple[str, ...]) -> None:
    """Create a group."""
    body = {"name": name, "roles": list(roles), "members": list(members)}
    print_in_output_format(session.output, session.ask(lambda client: client.post("/groups", body)))


@group.command()
@click.argument("name")
@click.option("--role", "roles", multiple=True, help="Role of the members (repeatable).")
@click.option("--member", "members", multiple=True, help="User ID of a member (repeatable).")
@pass_session
def update(session: Session, name: str, roles: tuple[str, ...], members: tuple[str, ...]) -> None:
    """Replace the roles and members of a group."""
    body = {"roles": list(roles), "members": list(members)}
    print_in_output_format(session.output, session.ask(lambda client: client.put(f"/groups/{name}", body)))


add_request(group, "delete", "DELETE", "/groups/{name}", "Delete a group. Its members are kept.")
