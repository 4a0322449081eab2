"""Directory listing helpers that tolerate entries being deleted concurrently."""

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
