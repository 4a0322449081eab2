"""Tests that a daemon deletes only its own files in its data-dir."""

import os
from pathlib import Path

import pytest

from hivemind.config import load
from hivemind.lifecycle.errors import StartupError
from hivemind.node import process
from hivemind.node.host.data_dir import refuse_unrelated_files
from hivemind.node.host.lockfile import locked


async def test_a_daemon_refuses_a_directory_whose_files_it_would_delete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "pipelines/deploy.yaml"
    file.parent.mkdir()
    file.write_text("mine")
    monkeypatch.setattr(process, "locked", lambda data_dir: pytest.fail("the daemon goes on"))
    with pytest.raises(StartupError, match=f"the files in {file.parent} would be deleted"):
        await process._main(load({"data_dir": str(tmp_path), "bind": "127.0.0.1"}, {}), None, None, None, None)
    assert os.listdir(tmp_path) == ["pipelines"]


def test_other_files_and_those_of_a_daemon_do_not_block_the_start(tmp_path: Path) -> None:
    (tmp_path / "config.yaml").touch()
    (tmp_path / "registry/blobs").mkdir(parents=True)
    refuse_unrelated_files(tmp_path)
    with locked(tmp_path):
        (tmp_path / "pipelines/run-1").mkdir(parents=True)
    refuse_unrelated_files(tmp_path)
