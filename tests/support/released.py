"""Runs the daemon of a released version from the history of this repository."""

from __future__ import annotations

import io
import subprocess
import sys
import tarfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
RELEASES = {2: "4a334b3", 3: "0e92af48"}
"""The released commits, by their feature levels."""
RELEASE = RELEASES[2]


def released_program(folder: Path, release: str = RELEASE) -> tuple[str, ...]:
    """Unpack the release into `folder`, and return the command that runs its `hivemind`."""
    archive = subprocess.run(["git", "-C", str(ROOT), "archive", release], capture_output=True, check=True)
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(folder, filter="data")
    # -P: import no modules from the working directory. Child processes such as shims inherit PYTHONPATH.
    return ("env", f"PYTHONPATH={folder}", sys.executable, "-P", "-m", "hivemind")
