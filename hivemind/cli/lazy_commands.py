"""Lazy loading of CLI commands, so that each run imports only the modules of the command that it executes."""

from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from importlib import import_module
from typing import Any

import click


class LazyCommands(dict[str, click.Command]):
    """A group's commands by name, each of which is imported on first access.

    Args:
        places: maps each name to a module below `hivemind.cli` and an attribute in it, as in ``help:help_command``.

    Attributes:
        prepare: called with each command's name and the command, before its first use.
    """

    def __init__(self, places: Mapping[str, str]) -> None:
        super().__init__()
        self._places = places
        self.prepare: Callable[[str, click.Command], None] = lambda name, command: None

    def load(self, name: str) -> click.Command:
        module, _, attribute = self._places[name].partition(":")
        command: click.Command = getattr(import_module(f"hivemind.cli.{module}"), attribute)
        return command

    def __missing__(self, name: str) -> click.Command:
        if name not in self._places:
            raise KeyError(name)
        command = self.load(name)
        self.prepare(name, command)
        self[name] = command
        return command

    def list_loaded(self) -> list[tuple[str, click.Command]]:
        return list(super().items())

    def __contains__(self, name: object) -> bool:
        return name in self._places or super().__contains__(name)

    def __iter__(self) -> Iterator[str]:
        return iter(dict.fromkeys([*self._places, *super().__iter__()]))

    def __len__(self) -> int:
        return len(list(iter(self)))

    def get(self, name: str, default: Any = None) -> Any:
        # `dict.get` does not call `__missing__`.
        return self[name] if name in self else default

    def keys(self) -> dict[str, None]:  # type: ignore[override]
        return dict.fromkeys(self)

    def values(self) -> ValuesView[click.Command]:  # type: ignore[override]
        return {name: self[name] for name in self}.values()

    def items(self) -> ItemsView[str, click.Command]:  # type: ignore[override]
        return {name: self[name] for name in self}.items()
