"""Samples the files of a mounted path, so that the cluster can recognise it under another name, as after `git mv`."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from consensus.model.mount_source import MAX_SAMPLES

_MAX_FOLDERS, _MAX_ENTRIES_PER_FOLDER = 10, 1000
_SAMPLED_BYTES = 4096


def sample_files(path: Path) -> tuple[str, ...]:
    """Return digests of a file, or of the first files in a folder.

    Hidden and empty files are skipped, because placeholders such as ``.gitkeep`` are alike in all folders.
    """
    files = iter([path]) if os.path.isfile(path) else _list_first_files(path)
    digests = (_digest(file, file.relative_to(path).as_posix()) for file in islice(files, 4 * MAX_SAMPLES))
    return tuple(islice(filter(None, digests), MAX_SAMPLES))


def _list_first_files(top: Path) -> Iterator[Path]:
    folders = [top]
    for folder in islice(folders, _MAX_FOLDERS):
        try:
            with os.scandir(folder) as listing:
                entries = sorted(islice(listing, _MAX_ENTRIES_PER_FOLDER), key=lambda each: each.name)
        except OSError:
            continue  # Only its container may read it. The upload reports that, if the files are needed.
        visible = [each for each in entries if not each.name.startswith(".")]
        yield from (Path(each) for each in visible if each.is_file(follow_symlinks=False))
        folders += (Path(each) for each in visible if each.is_dir(follow_symlinks=False))


def _digest(file: Path, name: str) -> str:
    """Return a digest of a file's name, size and first bytes, or "" if it is empty or unreadable."""
    try:
        with file.open("rb") as opened:
            size, start = os.fstat(opened.fileno()).st_size, opened.read(_SAMPLED_BYTES)
    except OSError:
        return ""
    return hashlib.blake2b(b"%s\0%d\0%s" % (os.fsencode(name), size, start), digest_size=4).hexdigest() if start else ""
