"""Selects the files of a PHP site's container that are saved before it is removed. Does no I/O.

Whatever the site has written is saved, unless it is known to be disposable. The guesses in `data_detection` decide only
whether a deploy is refused, so a wrong guess loses nothing.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from posixpath import dirname

from msgspec import Struct

from consensus.model.database_data_paths import is_within
from consensus.model.mounts import normalize_path

_MAX_ROOTS = 50
"""Each root takes a request to the engine."""
_DISPOSABLE = re.compile(
    # Only root can write to most of these, and the site does not run as root.
    r"/(dev|etc|proc|root|run|sys|tmp|usr|var/(cache|lock|log|run|tmp|lib/(apt|dpkg|php)))(/|$)"
    r"|/home/app/\.(\w+_history|lesshst|viminfo|config/psysh)(/|$)"
    r"|/app/(storage/framework|wp-content/upgrade(-temp-backup)?)(/|$)"
    r"|.*/sess_[\w,-]{22,}$"
)
_CACHE_FOLDERS = frozenset({"cache", ".cache", "templates_c"})
_CONTENT_FOLDERS = frozenset({"content", "pages", "posts", "uploads", "files", "media"})
"""Below these, a site's users choose the names."""


class FileSelection(Struct, frozen=True):
    """Files of a container, all of which are below `roots`. `paths` has the files and their directories."""

    roots: tuple[str, ...]
    paths: frozenset[str]

    def includes(self, path: str) -> bool:
        return path in self.paths


def select_site_files(changes: Mapping[str, bool], skipped: Sequence[str]) -> FileSelection:
    """Select the written files, except those below `skipped`. `changes` comes from `Engine.list_all_changes`."""
    skipped = [*map(normalize_path, skipped)]
    # A folder in which a file was deleted looks like a changed file. Reading it would read the volumes below it too.
    parents = {*map(dirname, changes), *(folder for each in skipped for folder in list_parent_folders(each))}
    files = [
        path
        for path in changes
        if path not in parents and not _is_disposable(path) and not any(is_within(path, each) for each in skipped)
    ]
    paths = frozenset(each for path in files for each in (path, *list_parent_folders(path)))
    return FileSelection(_choose_roots(files), paths)


def list_parent_folders(path: str) -> Iterator[str]:
    """Yield the directories that contain an absolute path, except for the root."""
    while (path := dirname(path)) != "/":
        yield path


def _is_disposable(path: str) -> bool:
    if _DISPOSABLE.match(path):
        return True
    for folder in path.split("/")[:-1]:
        if folder in _CONTENT_FOLDERS or folder in _CACHE_FOLDERS:
            return folder in _CACHE_FOLDERS
    return False


def _choose_roots(files: Collection[str]) -> tuple[str, ...]:
    """Return few paths that cover the files. They are as deep as possible, since all below them is read."""
    roots = set(files)
    for depth in range(max((path.count("/") for path in roots), default=0) - 1, 0, -1):
        if len(roots) <= _MAX_ROOTS:
            break
        roots = {dirname(path) if path.count("/") > depth else path for path in roots}
    return tuple(sorted(roots))
