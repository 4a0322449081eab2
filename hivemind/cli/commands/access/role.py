"""The ``hivemind role`` commands, which manage roles and their permissions."""

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.list_view import Row
from hivemind.cli.templates.request_commands import add_list_command, add_request
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {"NAME": "name", "PERMISSIONS": "permissions", "DESCRIPTION": "description"}
_PERMISSION = click.option(
    "--permission",
    "-p",
    "permissions",
    multiple=True,
    metavar="RESOURCE:VERB[@SCOPE]",
    help="Permission, such as apps:read or *:*@namespace/shop (repeatable).",
)


@click.group()
def role() -> None:
    """Manage roles: viewer, operator, admin, and custom roles."""


def _format_role_row(role: Row) -> Row:
    return {**role, "permissions": list(map(_format_permission, role["permissions"]))}


add_list_command(role, "/roles", "roles", _COLUMNS, "List roles.", row=_format_role_row)
add_request(role, "info", "GET", "/roles/{name}", "Show a role.")


@role.command()
@click.argument("name")
@_PERMISSION
@click.option("--description", default="")
@pass_session
def create(session: Session, name: str, permissions: tuple[str, ...], description: str) -> None:
    """Create a role. The scope namespace/NAME limits a permission to that namespace."""
    body = {"name": name, "permissions": list(map(_parse_permission, permissions)), "description": description}
    print_in_output_format(session.output, session.ask(lambda client: client.post("/roles", body)))


@role.command()
@click.argument("name")
@_PERMISSION
@click.option("--description", default="")
@pass_session
def update(session: Session, name: str, permissions: tuple[str, ...], description: str) -> None:
    """Replace a role's permissions and description."""
    body = {"permissions": list(map(_parse_permission, permissions)), "description": description}
    print_in_output_format(session.output, session.ask(lambda client: client.put(f"/roles/{name}", body)))


add_request(role, "delete", "DELETE", "/roles/{name}", "Delete an unassigned role.")


def _parse_permission(text: str) -> dict[str, str]:
    operation, _, scope = text.partition("@")
    resource, colon, verb = operation.partition(":")
    if not (resource and colon and verb):
        raise click.BadParameter(f"expected RESOURCE:VERB[@SCOPE], got {text!r}", param_hint="--permission")
    return {"resource": resource, "verb": verb, "scope": scope or "*"}


def _format_permission(permission: dict[str, str]) -> str:
    scope = "" if permission["scope"] == "*" else f"@{permission['scope']}"
    return f"{permission['resource']}:{permission['verb']}{scope}"
