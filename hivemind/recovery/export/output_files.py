"""Create the files and directories of a backup export atomically, without ever overwriting existing ones."""

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from consensus.atomic_files import open_private_replacement
from hivemind.recovery.export.exportable_point import ExportError, FileMetadata, Write


def require_new_output_path(path: Path) -> None:
    if os.path.lexists(path):
        raise ExportError(f"--to: {path} exists; expected a new name")
    if not path.parent.is_dir():
        raise ExportError(f"--to: there is no directory {path.parent}")


@contextmanager
def create_new_file_atomically(path: Path) -> Iterator[Write]:
    require_new_output_path(path)
    with open_private_replacement(path) as file:
        yield file.write
        require_new_output_path(path)


def apply_saved_file_metadata(path: Path, facts: FileMetadata) -> None:
    """Apply a file's saved mode, owner and mtime.

    As in an exported directory, setuid and setgid bits are dropped, and the owner is set only when running as root.
    """
    # Do not fail on a file system that has no owners or modes.
    with suppress(PermissionError):
        if sys.platform != "win32" and os.geteuid() == 0:
            os.chown(path, facts.uid, facts.gid)
        path.chmod(facts.mode & 0o777)
    if facts.mtime_ns is not None:
        os.utime(path, ns=(facts.mtime_ns, facts.mtime_ns))


@contextmanager
def create_new_directory_atomically(path: Path) -> Iterator[Path]:
    """Yield an empty private directory, and rename it to `path` when the block succeeds."""
    if sys.platform != "linux":
        raise ExportError("owners, links and attributes of files need Linux: use `--to -` for a tar, or `--file`")
    require_new_output_path(path)
    with tempfile.TemporaryDirectory(prefix=".unfinished-export-", dir=path.parent) as private:
        unfinished = Path(private, "export")
        unfinished.mkdir(0o700)
        yield unfinished
        require_new_output_path(path)
        # Make the directory writable first, because only root can move a read-only directory.
        mode = unfinished.stat().st_mode
        unfinished.chmod(0o700)
        unfinished.rename(path)
        path.chmod(mode)
