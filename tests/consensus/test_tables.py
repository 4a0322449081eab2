"""Tests that each resource type in the replicated state is fully registered. A failure names the file to change."""

import hashlib
import importlib
import pkgutil
import typing

import pytest
from msgspec import Struct

from consensus import commands
from consensus.commands.base import Command, CreateRow, DeleteRow, UpdateRow
from consensus.model.event import EventType
from consensus.store.persistent_map import Map
from consensus.store.state import State
from consensus.store.tables import TABLES, find_command_table

COMMANDS: tuple[type[Command], ...] = typing.get_args(commands.AnyCommand)


def _list_subclasses(kind: type[Command]) -> set[type[Command]]:
    return {kind, *(each for child in kind.__subclasses__() for each in _list_subclasses(child))}


def test_every_table_of_the_state_is_declared() -> None:
    """Snapshots contain only declared tables."""
    hints = typing.get_type_hints(State)
    rows = {name: typing.get_args(hint)[1] for name, hint in hints.items() if len(typing.get_args(hint)) == 2}
    tables = {name: row for name, row in rows.items() if isinstance(row, type) and issubclass(row, Struct)}
    del tables["specs"], tables["use_by_namespace"]  # stored in a way of its own, and an index
    missing = sorted(tables.keys() - TABLES.keys())
    assert not missing, f"consensus/store/state.py: annotate {', '.join(missing)} of State with Table(key=…)"
    assert {name: table.row for name, table in TABLES.items()} == tables


def test_every_row_has_the_key_field_of_its_table() -> None:
    for table in TABLES.values():
        assert hasattr(table.row, table.key), table.name


def test_the_name_of_each_table_fits_into_the_hashes_of_its_rows() -> None:
    for name in TABLES:
        assert len(name) <= hashlib.blake2b.PERSON_SIZE, f"consensus/store/state.py: shorten the name of {name}"


def test_each_row_type_belongs_to_one_table() -> None:
    assert len({table.row for table in TABLES.values()}) == len(TABLES)


def test_every_command_can_be_in_an_entry() -> None:
    for module in pkgutil.iter_modules(commands.__path__):
        importlib.import_module(f"consensus.commands.{module.name}")
    abstract = {Command, CreateRow, UpdateRow, DeleteRow}
    missing = {kind for kind in _list_subclasses(Command) - abstract if kind.__module__.startswith("consensus.")}
    missing -= set(COMMANDS)
    names = ", ".join(sorted(kind.__name__ for kind in missing))
    assert not missing, f"consensus/commands/__init__.py: add {names} to AnyCommand"


@pytest.mark.parametrize(
    "command", [c for c in COMMANDS if issubclass(c, CreateRow | UpdateRow | DeleteRow)], ids=lambda c: c.__name__
)
def test_each_row_command_has_a_table_and_an_event_type(command: type[Command]) -> None:
    """A missing table or event type would stop the state machine at the first such command."""
    table = find_command_table(command)
    assert isinstance(getattr(State(), table.name), Map)
    assert not table.indexed, f"the draft writes {table.name} by a method of its own"
    change = {CreateRow: "created", UpdateRow: "updated", DeleteRow: "deleted"}
    (name,) = (f"{table.kind.replace('-', '_')}_{word}" for kind, word in change.items() if issubclass(command, kind))
    known = not table.kind or name in {kind.value for kind in EventType}
    assert known, f"consensus/model/event.py: add {name!r} to EventType"
