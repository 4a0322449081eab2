"""Reads commits of this repository, which a shallow clone or a source archive does not have."""

import shutil
import subprocess
from pathlib import Path

_ROOT = Path(__file__).parents[2]


class HistoryMissing(Exception):
    """This checkout lacks a commit. A test that raises this is skipped, unless the run has ``--require-all``."""


def require_commit(commit: str, root: Path = _ROOT) -> None:
    """Raise HistoryMissing unless the repository at `root` has `commit`."""
    if shutil.which("git") is None or not (root / ".git").exists():
        raise HistoryMissing("needs the git history: install git, and run the tests in a clone")
    shallow = subprocess.run(["git", "rev-parse", "--is-shallow-repository"], cwd=root, capture_output=True, text=True)
    if shallow.returncode:
        raise HistoryMissing(f"needs the git history, which git cannot read: {shallow.stderr.strip()}")
    lookup = subprocess.run(["git", "cat-file", "-e", f"{commit}^{{commit}}"], cwd=root, capture_output=True)
    if lookup.returncode:
        advice = "run `git fetch --unshallow`" if shallow.stdout.strip() == "true" else f"fetch commit {commit}"
        raise HistoryMissing(f"needs the git history: {advice}")


def read_archive(commit: str, *paths: str) -> bytes:
    """Return a tar archive of `commit`, or of only its `paths`. Raises HistoryMissing."""
    require_commit(commit)
    return subprocess.check_output(["git", "archive", commit, *paths], cwd=_ROOT)
