"""Identify the copy of a project that a mounted folder's files come from.

A file that a volume has and the folder lacks was either deleted, or was never there, like the ignored data files of a
fresh clone. Each sync therefore records the origins of its files, and only an origin of a file can have deleted it.
"""

import hashlib
import os
import re
import subprocess
from collections.abc import Collection
from pathlib import Path

from msgspec.structs import replace

from consensus.model.mount_source import MAX_SAMPLES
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


def identify_repository(folder: Path) -> tuple[str, ...]:
    """Return digests of a folder's path in its git repository, with each remote and each first commit.

    A shallow clone lacks the first commit, and a repository need not have a remote.
    """
    if (output := _run_git(folder, "rev-parse", "--is-shallow-repository", "--show-prefix")) is None:
        return ()
    is_shallow, _, prefix = output.partition("\n")
    remotes = (_run_git(folder, "config", "--get-regexp", r"^remote\..*\.url$") or "").lower().splitlines()
    # The owner and the name are the same in a repository's HTTPS and SSH addresses, and contain no credentials.
    marks = ["/".join(re.split(r"[/:@ ]", each.rstrip("/").removesuffix(".git"))[-2:]) for each in remotes]
    if is_shallow != "true":
        marks[:0] = (_run_git(folder, "rev-list", "--max-parents=0", "HEAD") or "").split()[-2:]
    digests = (hashlib.blake2b(os.fsencode(f"{each}\0{prefix}"), digest_size=8).hexdigest() for each in marks)
    return tuple(digests)[:MAX_SAMPLES]


def _is_in_work_tree(folder: Path) -> bool:
    return any((each / ".git").exists() for each in (folder.resolve(), *folder.resolve().parents))


def _list_git_files(folder: Path, *options: str) -> frozenset[str] | None:
    output = _run_git(folder, "ls-files", "-z", *options)
    return None if output is None else frozenset(output.split("\0"))


def _run_git(folder: Path, *arguments: str) -> str | None:
    """Return git's output, or None if git is missing, fails, or cannot read a repository there."""
    if not _is_in_work_tree(folder):
        return None
    command = ["git", "-c", "core.fsmonitor=false", *arguments]
    try:
        done = subprocess.run(command, cwd=folder, capture_output=True, check=True, timeout=_GIT_TIMEOUT_S)
    except OSError, subprocess.SubprocessError:
        return None
    return os.fsdecode(done.stdout)
