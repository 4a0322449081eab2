"""Adds a Dockerfile to a build context's archive without making it part of the context.

This is needed for a Dockerfile that is ignored, inline, or in another directory, because `COPY . .` must not see it.
The entry is marked with a PAX record, which older nodes and engines ignore.
"""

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
