"""Generic create, update and delete handlers for the row commands of `commands/base.py`.

A resource type with its own rules checks them first and then calls these functions, as network_policy.py does.
"""

import re
from typing import Any

from consensus.apply.draft import Draft
from consensus.commands.base import CreateRow, DeleteRow, UpdateRow
from consensus.model.event import EventType
from consensus.outcomes import AnyOutcome, Done, conflict, not_found
from consensus.store.table_declaration import TableDeclaration
from consensus.store.tables import find_command_table


def create(draft: Draft, command: CreateRow[Any]) -> AnyOutcome:
    table = find_command_table(type(command))
    key = getattr(command.row, table.key)
    if key in getattr(draft.state, table.name):
        return conflict(f"{_resource_type_name(table)} {key!r} already exists")
    draft.put(command.row)
    return _emit_change_and_succeed(draft, table, key, "created")


def update(draft: Draft, command: UpdateRow[Any]) -> AnyOutcome:
    table = find_command_table(type(command))
    key = getattr(command.row, table.key)
    if key not in getattr(draft.state, table.name):
        return not_found(_resource_type_name(table), key)
    draft.put(command.row)
    return _emit_change_and_succeed(draft, table, key, "updated")


def delete(draft: Draft, command: DeleteRow[Any]) -> AnyOutcome:
    table = find_command_table(type(command))
    if command.name not in getattr(draft.state, table.name):
        return not_found(_resource_type_name(table), command.name)
    draft.delete(table.row, command.name)
    return _emit_change_and_succeed(draft, table, command.name, "deleted")


def _resource_type_name(table: TableDeclaration) -> str:
    """Return the row type's name for messages, such as "network policy" for `NetworkPolicy`."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])", " ", table.row.__name__).lower()


def _emit_change_and_succeed(draft: Draft, table: TableDeclaration, key: str, change: str) -> Done:
    """Return `Done`, after emitting the change's event, such as ``tenant_created``, if the table has a `kind`."""
    if table.kind:
        draft.emit_event(EventType(f"{table.kind.replace('-', '_')}_{change}"), [f"{table.kind}/{key}"], name=key)
    return Done()
