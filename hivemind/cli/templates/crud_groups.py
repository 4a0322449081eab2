"""Generate CLI command groups for simple CRUD resource types, which are always written as a whole."""

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import click

lazy from hivemind.cli.connection.session import Session, pass_session
lazy from hivemind.cli.inputs.spec_file import BODY_FILE, read_body
lazy from hivemind.cli.templates.request_commands import add_list_command, add_request
lazy from hivemind.client.address import path_part
lazy from hivemind.terminal.printing import print_in_output_format


class CrudResourceType(NamedTuple):
    """The description of a CRUD resource type, from which its commands are generated. See generated_nouns.py.

    Attributes:
        command: the name of the command group.
        about: the group's help text.
        one, many: the singular and plural for help texts, such as "a network policy" and "network policies".
        path: the API path that lists the resources.
        key: the response field that contains the list.
        columns: maps each table header to a field of the resource.
    """

    command: str
    about: str
    one: str
    many: str
    path: str
    key: str
    columns: Mapping[str, str]


def make_crud_group(noun: CrudResourceType) -> click.Group:
    """Build the command group for a resource type, with `ls`, `info`, `create`, `update` and `delete`."""
    group = click.Group(noun.command, help=noun.about)
    item_path = noun.path + "/{name}"
    file = click.option("--file", "-f", required=True, type=BODY_FILE, help="YAML or JSON file with the request body.")

    @group.command(help=f"Create {noun.one}.")
    @file
    @pass_session
    def create(session: Session, file: Path) -> None:
        print_in_output_format(session.output, session.ask(lambda client: client.post(noun.path, read_body(file))))

    @group.command(help=f"Replace {noun.one}.")
    @click.argument("name")
    @file
    @pass_session
    def update(session: Session, name: str, file: Path) -> None:
        print_in_output_format(
            session.output,
            session.ask(lambda client: client.put(item_path.format(name=path_part(name)), read_body(file))),
        )

    add_list_command(group, noun.path, noun.key, noun.columns, f"List {noun.many}.", qualified=False)
    add_request(group, "info", "GET", item_path, f"Show {noun.one}.")
    add_request(group, "delete", "DELETE", item_path, f"Delete {noun.one}.")
    return group
