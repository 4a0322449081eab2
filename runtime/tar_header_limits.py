"""Limits the size of extended headers when reading user-supplied tar archives."""

import tarfile
from typing import Any

MAX_HEADER_BYTES = 1024 * 1024
"""The same limit as in Go's archive/tar, which Docker uses to read archives."""
_EXTENDED = (
    tarfile.XHDTYPE,
    tarfile.XGLTYPE,
    tarfile.SOLARIS_XHDTYPE,
    tarfile.GNUTYPE_LONGNAME,
    tarfile.GNUTYPE_LONGLINK,
)


class SizeLimitedTarInfo(tarfile.TarInfo):
    """A `TarInfo` for ``tarfile.open(tarinfo=...)`` that raises ReadError for oversized extended headers.

    tarfile reads such a header entirely into memory, and a compressed archive of a few MB can contain gigabytes of
    them.
    """

    def _proc_member(self, archive: tarfile.TarFile) -> Any:
        # tarfile names this method as the one for subclasses to override.
        if self.type in _EXTENDED and self.size > MAX_HEADER_BYTES:
            raise tarfile.ReadError(f"a header has more than the limit of {MAX_HEADER_BYTES >> 20} MiB")
        try:
            return super()._proc_member(archive)  # type: ignore[misc]
        except RecursionError:
            raise tarfile.ReadError("a file has too many extended headers") from None
