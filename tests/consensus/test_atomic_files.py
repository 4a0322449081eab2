"""Tests atomic file replacement."""

import os
import stat
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from consensus import atomic_files


def test_a_writer_never_publishes_the_partial_file_of_another(tmp_path: Path) -> None:
    """Two backups overlap, and the second one fails. Both used to write under one temporary name."""
    path, begun, ended = tmp_path / "backup", threading.Event(), threading.Event()

    def second() -> None:
        with suppress(ConnectionError), atomic_files.open_private_replacement(path) as file:
            file.write(b"half")
            file.flush()
            begun.set()
            ended.wait()
            raise ConnectionError

    thread = threading.Thread(target=second)
    try:
        with atomic_files.open_private_replacement(path) as file:
            file.write(b"whole")
            thread.start()
            # The second writer either has its file by now, or waits for this one.
            begun.wait(0.2)
    finally:
        ended.set()
        thread.join()
    assert path.read_bytes() == b"whole"
    assert os.listdir(tmp_path) == ["backup"]


def test_temporary_files_of_a_killed_writer_are_removed(tmp_path: Path) -> None:
    (tmp_path / ".key.unfinished").write_bytes(b"a longer text")
    atomic_files.write(tmp_path / "key", b"new")
    assert [(path.name, path.read_bytes()) for path in tmp_path.iterdir()] == [("key", b"new")]
    assert stat.S_IMODE((tmp_path / "key").stat().st_mode) == 0o600


def test_only_regular_files_are_replaced(tmp_path: Path) -> None:
    """As root, `volume backup data /dev/null` would replace the device."""
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(OSError, match="expected a regular file"):
        atomic_files.write(tmp_path / "pipe", b"data")
    assert (tmp_path / "pipe").is_fifo()
