"""Tests that every character in a mount point survives the parsing of the mount table."""

import re
from pathlib import Path

import pytest

from runtime.mountinfo import find_mount, list_mount_points
from runtime.volumes.mounting.path_kinds import classify_path

SEPARATORS = [each for each in map(chr, range(0x3001)) if each.isspace()]


@pytest.mark.parametrize("character", [*SEPARATORS, "\\"], ids=ord)
def test_a_mount_point_with_a_separator_is_found(tmp_path, character):
    point = tmp_path / f"my{character}disks/nas"
    point.mkdir(parents=True)
    escaped = re.sub(r"[ \t\n\\]", lambda found: f"\\{ord(found[0]):03o}", str(point))
    table = f"1 0 8:1 / / rw - ext4 /dev/sda rw\n36 1 0:999 / {escaped} rw - nfs4 nas:/export rw\n"
    assert list(map(Path, list_mount_points(table))) == [Path("/"), point]
    assert find_mount(point / "photos", table)[0] == "36"
    assert classify_path(str(point.parent), table) == "files"
