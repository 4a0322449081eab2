"""Unpacks the tests' own archives on every supported Python."""

from __future__ import annotations

import tarfile
from pathlib import Path


def unpack(archive: tarfile.TarFile, folder: Path, *, keeps_modes: bool = False) -> None:
    """Extract all members. The Python of Debian 12 has no filters, and later ones warn without a filter."""
    archive.extraction_filter = getattr(tarfile, "tar_filter" if keeps_modes else "data_filter", None)
    archive.extractall(folder)
