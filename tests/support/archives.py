"""Packs and unpacks the tests' own archives."""

import io
import tarfile
from collections.abc import Mapping
from pathlib import Path


def unpack(archive: tarfile.TarFile, folder: Path, *, keeps_modes: bool = False) -> None:
    """Extract all members."""
    archive.extractall(folder, filter="tar" if keeps_modes else "data")


def pack_texts(files: Mapping[str, str]) -> bytes:
    """Return a gzip archive of text files, by their paths."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name, text in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(text.encode())
            archive.addfile(member, io.BytesIO(text.encode()))
    return packed.getvalue()
