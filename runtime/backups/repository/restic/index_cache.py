"""A node's on-disk cache of a restic repository's blob index. The functions block.

A saved index is an immutable SQLite database. Its name is its checksum, so a damaged or partly written file is never
used, and no lock or fsync is needed. It records only the contents of index files, which never change either. Whether an
index file or pack exists, or is marked, always comes from a fresh listing.

The index is the only decrypted data in the cache, and a listing does not show which key wrote an index file. So the
checksum includes the `identity` of the repository, and an index that was saved under another key counts as damaged.
"""

import hashlib
import secrets
from collections.abc import Callable
from functools import partial
from pathlib import Path
lazy import sqlite3

import structlog

from runtime.directory_listing import list_folder, read_entries

log = structlog.get_logger()

FOLDER = "index-1"
"""The subdirectory of the stack's cache. The number changes with the database schema."""
_UNFINISHED = ".unfinished"


def load(cache: Path, identity: bytes, attach: Callable[[str], object]) -> bool:
    """Pass the URI of an intact saved index to `attach`, and return whether that succeeded."""
    try:
        finished = (each for each in list_folder(cache / FOLDER) if each.suffix != _UNFINISHED)
        for path, checksum in read_entries(finished, partial(_compute_checksum, identity)):
            if checksum == path.name:
                attach(f"{path.absolute().as_uri()}?mode=ro&immutable=1")
                return True
    except (OSError, sqlite3.Error) as error:
        log.info("backup_cache_not_read", reason=str(error))
    return False


def save(cache: Path, identity: bytes, write: Callable[[str], object]) -> bool:
    """Replace the saved index with the database that `write` creates at a URI. Return whether that succeeded."""
    path = cache / FOLDER / (secrets.token_hex(8) + _UNFINISHED)
    try:
        cache.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.parent.mkdir(mode=0o700, exist_ok=True)
        replaced = list_folder(path.parent)
        try:
            write(path.absolute().as_uri())
            saved = path.replace(path.with_name(_compute_checksum(identity, path)))
        finally:
            path.unlink(missing_ok=True)
        # Operations that are using an older file still have it open, so it can be deleted.
        for each in replaced:
            if each != saved:
                each.unlink(missing_ok=True)
    except (OSError, sqlite3.Error) as error:
        log.info("backup_cache_not_written", reason=str(error))
        return False
    return True


def _compute_checksum(identity: bytes, path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, lambda: hashlib.sha256(identity)).hexdigest()
