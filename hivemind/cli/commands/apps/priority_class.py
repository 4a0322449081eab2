"""The ``hivemind priority-class`` commands, which manage the scheduling priorities of apps."""

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.request_commands import add_request
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {"NAME": "name", "VALUE": "value", "BUILT IN": "built_in", "DESCRIPTION": "description"}


@click.group("priority-class")
def priority_class() -> None:
    """Manage priority classes, which decide which apps are scheduled first."""


@priority_class.command("ls")
@as_list_command(_COLUMNS)
def ls(session: Session) -> list[Row]:
    """List priority classes, highest first."""
    return list(session.ask(lambda client: client.get("/priority-classes"))["priority_classes"])


@priority_class.command()
@click.argument("name")
@click.argument("value", type=int)
@click.option("--description", default="")
@pass_session
def create(session: Session, name: str, value: int, description: str) -> None:
    """Create a priority class. Apps with a higher VALUE are scheduled first."""
    body = {"name": name, "value": value, "description": description}
    print_in_output_format(session.output, session.ask(lambda client: client.post("/priority-classes", body)))


add_request(priority_class, "delete", "DELETE", "/priority-classes/{name}", "Delete an unused priority class.")
