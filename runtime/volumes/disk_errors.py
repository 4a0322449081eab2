"""Translates disk and archive errors into volume errors."""

import errno
from collections.abc import Iterator
from contextlib import contextmanager

from runtime.volumes.archives.archive import ArchiveError
from runtime.volumes.results import ArchiveRefused, VolumeError, VolumeStorageFull

_DISK_FULL = (errno.ENOSPC, errno.EDQUOT)


@contextmanager
def translate_disk_errors(name: str) -> Iterator[None]:
    """Re-raise OSError and ArchiveError as volume errors that mention `name`, a volume name or a host path."""
    noun = "host path" if name.startswith("/") else "volume"
    try:
        yield
    except ArchiveError as error:
        raise ArchiveRefused(f"{noun} {name!r}: {error}") from error
    except OSError as error:
        if error.errno in _DISK_FULL:
            raise VolumeStorageFull(
                f"no room on disk for {noun} {name!r}{f' (at {error.filename})' if error.filename else ''}"
            ) from error
        raise VolumeError(f"{noun} {name!r}: {error}") from error
