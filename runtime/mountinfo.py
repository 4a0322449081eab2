"""Parses a process's table of mounts; see proc_pid_mountinfo(5)."""

import re
from pathlib import Path


def unescape_path(field: str) -> str:
    """Return the path in a field, in which the kernel has replaced white space and backslashes with octal codes."""
    return re.sub(r"\\([0-7]{3})", lambda escape: chr(int(escape[1], 8)), field)


def split_mounts(mountinfo: str) -> list[list[str]]:
    """Return the fields of each mount. A path may contain other separators that Python knows, such as U+00A0."""
    return [line.split(" ") for line in mountinfo.split("\n") if line]


def list_mount_points(mountinfo: str) -> list[str]:
    return [unescape_path(fields[4]) for fields in split_mounts(mountinfo)]


def find_mount(directory: Path, mountinfo: str) -> list[str]:
    """Return the fields of the mount that contains `directory`; empty if there is none."""
    found: list[str] = []
    depth = 0
    for fields in split_mounts(mountinfo):
        point = Path(unescape_path(fields[4]))
        if directory.is_relative_to(point) and len(point.parts) >= depth:
            found, depth = fields, len(point.parts)
    return found
