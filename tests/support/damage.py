"""Damages the objects of a backup repository in a directory."""

import errno
import io
import os
from pathlib import Path
from typing import Any

import pytest

DAMAGES = ("missing", "corrupt", "truncated", "unreadable", "absent for a while")
BAD_SECTOR = b"<bad sector>"


class _BadFile(io.BytesIO):
    def read(self, size: int | None = -1) -> bytes:
        if BAD_SECTOR in (data := super().read(size)):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return data


def emulate_bad_sectors(monkeypatch: pytest.MonkeyPatch, root: Path) -> None:
    """Fail each read below `root` that covers BAD_SECTOR. As on a disk, writing the file again repairs it."""
    open_path = Path.open

    def open_checked(path: Path, mode: str = "r", *arguments: Any, **options: Any) -> Any:
        file = open_path(path, mode, *arguments, **options)
        if mode != "rb" or not path.is_relative_to(root):
            return file
        with file:
            return _BadFile(file.read())

    monkeypatch.setattr(Path, "open", open_checked)


def damage_object(path: Path, damage: str) -> bytes:
    """Apply one of DAMAGES, and return the former contents."""
    data = path.read_bytes()
    path.unlink()
    if damage == "corrupt":
        path.write_bytes(data[:70] + bytes([data[70] ^ 1]) + data[71:])
    elif damage == "truncated":
        path.write_bytes(data[: len(data) // 2])
    elif damage == "unreadable":
        path.write_bytes((BAD_SECTOR * (len(data) // len(BAD_SECTOR) + 1))[: len(data)])
    return data
