"""Identify the copy of a project that a mounted folder's files come from.

A file that a volume has and the folder lacks was either deleted, or was never there, like the ignored data files of a
fresh clone. Each sync therefore records the origins of its files, and only an origin of a file can have deleted it.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Collection
from pathlib import Path

from msgspec.structs import replace

from runtime.volumes.sync.folder_entries import identify_folder
from runtime.volumes.sync.folder_plan import GIT, FolderIndex

_GIT_TIMEOUT_S = 30.0


def add_origins(index: FolderIndex, folder: Path, *, is_commit: bool) -> tuple[FolderIndex, tuple[str, ...]]:
    """Return `index` with the origins of its files, and all origins that `folder` stands for. Raises OSError.

    `is_commit` says that the folder has exactly the files of a git commit. Files that git ignores have no origin.
    """
    own: tuple[str, ...] = () if is_commit else (identify_folder(folder),)
    tracked = index.entries.keys() if is_commit else _list_git_files(folder, "--cached")
    untracked: Collection[str] = ()
    if tracked is None:
        # If git cannot say what it ignores, any file may be data that a new clone in the same place would lack.
        untracked = () if _is_in_work_tree(folder) else index.entries
    elif not is_commit:
        untracked = _list_git_files(folder, "--others", "--exclude-standard") or ()
    entries = {
        path: replace(entry, origins=(GIT, *own) if path in (tracked or ()) else own if path in untracked else ())
        for path, entry in index.entries.items()
    }
    return replace(index, entries=entries), own if tracked is None else (GIT, *own)


def _is_in_work_tree(folder: Path) -> bool:
    return any((each / ".git").exists() for each in (folder.resolve(), *folder.resolve().parents))


def _list_git_files(folder: Path, *options: str) -> frozenset[str] | None:
    """Return the output of ``git ls-files``, or None if git is missing or cannot read a repository there."""
    if not _is_in_work_tree(folder):
        return None
    command = ["git", "-c", "core.fsmonitor=false", "ls-files", "-z", *options]
    try:
        done = subprocess.run(command, cwd=folder, capture_output=True, check=True, timeout=_GIT_TIMEOUT_S)
    except (OSError, subprocess.SubprocessError):
        return None
    return frozenset(os.fsdecode(done.stdout).split("\0"))
