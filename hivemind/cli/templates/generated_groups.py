"""Command groups for nouns that are created, replaced and deleted as a whole."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import click


class PlainNoun(NamedTuple):
    """An entry of generated_nouns.py.

    Attributes:
        command: the name of the command group.
        about: the help of the group.
        one, many: the noun in help texts, such as "a network policy" and "network policies".
        path: the API's path of the list.
        key: the field of the answer that has the rows.
        columns: table header → field of a row.
    """

    command: str
    about: str
    one: str
    many: str
    path: str
    key: str
    columns: Mapping[str, str]


def make_group(noun: PlainNoun) -> click.Group:
    """Return ``hivemind NOUN``, with `ls`, `info`, `create`, `update` and `delete`."""
    # Imported here, because every command imports the list of plain nouns.
    from hivemind.cli.connection.session import Session, pass_session
    from hivemind.cli.inputs.spec_file import BODY_FILE, read_body
    from hivemind.cli.templates.verbs import add_list, add_request
    from hivemind.client.address import path_part
    from hivemind.terminal.printing import show

    group = click.Group(noun.command, help=noun.about)
    item_path = noun.path + "/{name}"
    file = click.option("--file", "-f", required=True, type=BODY_FILE, help="YAML or JSON file with the request body.")

    @group.command(help=f"Create {noun.one}.")
    @file
    @pass_session
    def create(session: Session, file: Path) -> None:
        show(session.output, session.ask(lambda client: client.post(noun.path, read_body(file))))

    @group.command(help=f"Replace {noun.one}.")
    @click.argument("name")
    @file
    @pass_session
    def update(session: Session, name: str, file: Path) -> None:
        show(
            session.output,
            session.ask(lambda client: client.put(item_path.format(name=path_part(name)), read_body(file))),
        )

    add_list(group, noun.path, noun.key, noun.columns, f"List {noun.many}.", qualified=False)
    add_request(group, "info", "GET", item_path, f"Show {noun.one}.")
    add_request(group, "delete", "DELETE", item_path, f"Delete {noun.one}.")
    return group
