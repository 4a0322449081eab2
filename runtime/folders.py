"""Reads folders whose entries may vanish between the listing and the reading."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TypeVar

Entry = TypeVar("Entry")
T = TypeVar("T")


def read_entries(entries: Iterable[Entry], read: Callable[[Entry], T]) -> Iterator[tuple[Entry, T]]:
    """Yield each entry of a listing with the result of `read`. Entries that have vanished meanwhile are left out.

    Raises any other error of `read`.
    """
    for entry in entries:
        try:
            result = read(entry)
        except FileNotFoundError:
            continue
        yield entry, result


def list_folder(folder: Path) -> list[Path]:
    """Return the entries of a folder, sorted; none if the folder does not exist. Raises other OSErrors."""
    try:
        return sorted(folder.iterdir())
    except FileNotFoundError:
        return []


def walk_folder(folder: Path) -> Iterator[Path]:
    """Yield all entries below a folder, without following links. Folders that cannot be listed count as empty.

    `Path.rglob` fails before Python 3.12 if a folder vanishes during the walk.
    """
    for place, folders, files in os.walk(folder):
        yield from (Path(place, name) for name in (*folders, *files))
