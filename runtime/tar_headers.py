"""Reads the headers of users' tar archives within limits."""

from __future__ import annotations

import tarfile
from typing import Any

MAX_HEADER_BYTES = 1024 * 1024
"""As in Go's archive/tar, with which Docker reads archives."""
_EXTENDED = (
    tarfile.XHDTYPE,
    tarfile.XGLTYPE,
    tarfile.SOLARIS_XHDTYPE,
    tarfile.GNUTYPE_LONGNAME,
    tarfile.GNUTYPE_LONGLINK,
)


class BoundedMember(tarfile.TarInfo):
    """For ``tarfile.open(tarinfo=...)``, which then raises ReadError for extended headers that are too large.

    tarfile reads such a header into memory whole, and a few MB of a compressed archive can hold gigabytes of it.
    """

    def _proc_member(self, archive: tarfile.TarFile) -> Any:
        # tarfile names this method as the one for subclasses to override.
        if self.type in _EXTENDED and self.size > MAX_HEADER_BYTES:
            raise tarfile.ReadError(f"a header has more than the limit of {MAX_HEADER_BYTES >> 20} MiB")
        try:
            return super()._proc_member(archive)  # type: ignore[misc]
        except RecursionError:
            raise tarfile.ReadError("a file has too many extended headers") from None
