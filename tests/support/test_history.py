"""Tests that read old commits are skipped with the reason in a checkout that lacks them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.history import HistoryMissing, require_commit

READS_HISTORY = """
import pytest
from tests.support.history import read_archive

@pytest.fixture(scope="module")
def archive():
    return read_archive("0000000")

def test_in_fixture(archive): pass
def test_in_shared_fixture(archive): pass
def test_in_body(): read_archive("0000000")
def test_without_history(): pass
"""


def git(folder: Path, *words: str) -> str:
    environment = os.environ | {"GIT_CONFIG_GLOBAL": os.devnull}
    command = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", *words]
    return subprocess.check_output(command, cwd=folder, env=environment, text=True).strip()


def test_each_kind_of_checkout_gets_its_advice(tmp_path: Path) -> None:
    git(tmp_path, "init", "-q")
    for message in ("release", "later"):
        git(tmp_path, "commit", "-q", "--allow-empty", "-m", message)
    release = git(tmp_path, "rev-parse", "HEAD~")
    git(tmp_path, "clone", "-q", "--depth", "1", tmp_path.as_uri(), "shallow")
    (tmp_path / "archive").mkdir()

    with pytest.raises(HistoryMissing, match="run the tests in a clone"):
        require_commit(release, tmp_path / "archive")
    with pytest.raises(HistoryMissing, match="fetch commit 0000000"):
        require_commit("0000000", tmp_path)
    with pytest.raises(HistoryMissing, match="git fetch --unshallow"):
        require_commit(release, tmp_path / "shallow")
    git(tmp_path / "shallow", "fetch", "-q", "--unshallow")
    require_commit(release, tmp_path / "shallow")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "status", "summary"),
    [((), 0, "3 skipped: needs the git history"), (("--require-all",), 1, "1 failed, 1 passed, 2 errors")],
)
def test_missing_history_fails_a_run_only_with_require_all(
    tmp_path: Path, options: tuple[str, ...], status: int, summary: str
) -> None:
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/durations.json").write_text("{}")
    (tmp_path / "tests/test_old.py").write_text(READS_HISTORY)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", f"--rootdir={tmp_path}", str(tmp_path), *options]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True)
    assert done.returncode == status, done.stdout + done.stderr
    assert summary in done.stdout
