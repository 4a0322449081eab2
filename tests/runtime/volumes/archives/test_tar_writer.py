"""Tests archiving a volume while a container modifies it."""

import pytest

from runtime.volumes.archives.tar_writer import TarWriter


@pytest.mark.parametrize("swapped", ["a", "a/b"])
@pytest.mark.parametrize("after_writes", range(1, 8))
def test_a_directory_replaced_by_a_link_leaks_no_outside_file(tmp_path, swapped, after_writes):
    for tree in ("volume", "outside"):
        (tmp_path / tree / "a/b").mkdir(parents=True)
        for name in ("a/b/1", "a/b/2", "a/c", "last"):
            (tmp_path / tree / name).write_text(f"{tree} has {name}")
    pieces = []

    def write(piece):
        pieces.append(piece)
        if len(pieces) == after_writes:
            (tmp_path / "volume" / swapped).rename(tmp_path / "moved")
            (tmp_path / "volume" / swapped).symlink_to(tmp_path / "outside" / swapped)

    TarWriter(str(tmp_path / "volume"), write).write_all()
    assert b"volume has last" in pieces
    assert b"outside has" not in b"".join(pieces)
