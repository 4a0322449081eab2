"""A Dockerfile that travels in the archive of a context without being part of it.

That is an ignored or inline Dockerfile, or one from another directory. `COPY . .` must not see it. It is marked by a
PAX record, which older nodes and engines pass over.
"""

from __future__ import annotations

import io
import tarfile

_MARK = "HIVEMIND.added"


def add_dockerfile(tar: tarfile.TarFile, name: str, data: bytes) -> None:
    """Add the Dockerfile `data` to an archive in the PAX format."""
    entry = tarfile.TarInfo(name)
    entry.size, entry.pax_headers = len(data), {_MARK: "dockerfile"}
    tar.addfile(entry, io.BytesIO(data))


def is_added_dockerfile(entry: tarfile.TarInfo) -> bool:
    return _MARK in entry.pax_headers
