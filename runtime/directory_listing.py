"""Directory listing helpers that tolerate entries being deleted concurrently."""

import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path


def read_entries[Entry, T](entries: Iterable[Entry], read: Callable[[Entry], T]) -> Iterator[tuple[Entry, T]]:
    """Yield each entry of a listing with the result of `read`, skipping entries that no longer exist.

    Any error of `read` other than FileNotFoundError is raised.
    """
    for entry in entries:
        try:
            result = read(entry)
        except FileNotFoundError:
            continue
        yield entry, result


def list_folder(folder: Path) -> list[Path]:
    """Return a folder's sorted entries, or an empty list if it does not exist. Other OSErrors are raised."""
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
