"""Samples the files of a mounted path, so that the cluster can recognise it under another name, as after `git mv`."""

import hashlib
import os
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from consensus.model.mount_source import MAX_SAMPLES

_MAX_FOLDERS, _MAX_ENTRIES_PER_FOLDER = 10, 1000
_SAMPLED_BYTES, _HASHED_BYTES = 4096, 1024 * 1024


class FileSample(NamedTuple):
    """A file of a mounted path.

    Attributes:
        name: its path within the mounted one.
        digest: covers the name, the size and the first bytes.
        sha256: of the contents, as a folder sync records it; "" if the file is large.
    """

    name: str
    digest: str
    sha256: str
    modified_at_s: float


def sample_files(path: Path) -> list[FileSample]:
    """Describe a file, or the first files in a folder.

    Hidden and empty files are skipped, because placeholders such as ``.gitkeep`` are alike in all folders.
    """
    files = iter([path]) if os.path.isfile(path) else _list_first_files(path)
    samples = (_read_sample(file, file.relative_to(path).as_posix()) for file in islice(files, 4 * MAX_SAMPLES))
    return list(islice(filter(None, samples), MAX_SAMPLES))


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


def _read_sample(file: Path, name: str) -> FileSample | None:
    """Return None if the file is empty or unreadable."""
    try:
        with file.open("rb") as opened:
            status = os.fstat(opened.fileno())
            size = status.st_size
            start = opened.read(_HASHED_BYTES if size <= _HASHED_BYTES else _SAMPLED_BYTES)
    except OSError:
        return None
    if not start:
        return None
    raw_name = os.fsencode(name)
    digest = hashlib.blake2b(b"%s\0%d\0%s" % (raw_name, size, start[:_SAMPLED_BYTES]), digest_size=4).hexdigest()
    sha256 = hashlib.sha256(start).hexdigest() if size <= _HASHED_BYTES else ""
    return FileSample(raw_name.decode(errors="replace"), digest, sha256, status.st_mtime)
