"""A daemon deletes only its own files in its data-dir."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from hivemind.node.data_dir import refuse_foreign_files
from hivemind.node.lockfile import locked


def test_a_daemon_refuses_a_directory_whose_files_it_would_delete(tmp_path: Path) -> None:
    file = tmp_path / "pipelines/deploy.yaml"
    file.parent.mkdir()
    file.write_text("mine")
    command = [sys.executable, "-m", "hivemind", "daemon", "--data-dir", str(tmp_path), "--runtime", "process"]
    done = subprocess.run([*command, "--bind", "127.0.0.1"], capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, f"the files in {file.parent} would be deleted" in done.stderr) == (1, True), done.stderr
    assert sorted(tmp_path.rglob("*")) == [file.parent, file]


def test_other_files_and_those_of_a_daemon_are_no_obstacle(tmp_path: Path) -> None:
    (tmp_path / "config.yaml").touch()
    (tmp_path / "registry/blobs").mkdir(parents=True)
    refuse_foreign_files(tmp_path)
    with locked(tmp_path):
        (tmp_path / "pipelines/run-1").mkdir(parents=True)
    refuse_foreign_files(tmp_path)
