"""Creates the files and directories of an export only once they are complete. It never replaces any."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from consensus.durable import open_private_file
from hivemind.recovery.export.point import ExportError, FileFacts, Write


def refuse_existing(path: Path) -> None:
    if os.path.lexists(path):
        raise ExportError(f"--to: {path} exists; expected a new name")
    if not path.parent.is_dir():
        raise ExportError(f"--to: there is no directory {path.parent}")


@contextmanager
def create_file(path: Path) -> Iterator[Write]:
    refuse_existing(path)
    with open_private_file(path) as file:
        yield file.write
        refuse_existing(path)


def set_metadata(path: Path, facts: FileFacts) -> None:
    """As in an exported directory, set-ID bits are left out, and only root keeps the owner."""
    # A file system without owners or modes does not fail the export.
    with suppress(PermissionError):
        if sys.platform != "win32" and os.geteuid() == 0:
            os.chown(path, facts.uid, facts.gid)
        path.chmod(facts.mode & 0o777)
    if facts.mtime_ns is not None:
        os.utime(path, ns=(facts.mtime_ns, facts.mtime_ns))


@contextmanager
def create_directory(path: Path) -> Iterator[Path]:
    """Yield an empty directory that no other user can reach until it becomes `path`."""
    if sys.platform != "linux":
        raise ExportError("owners, links and attributes of files need Linux: use `--to -` for a tar, or `--file`")
    refuse_existing(path)
    with tempfile.TemporaryDirectory(prefix=".unfinished-export-", dir=path.parent) as private:
        unfinished = Path(private, "export")
        unfinished.mkdir(0o700)
        yield unfinished
        refuse_existing(path)
        # Only root can move a directory that is read-only.
        mode = unfinished.stat().st_mode
        unfinished.chmod(0o700)
        unfinished.rename(path)
        path.chmod(mode)
