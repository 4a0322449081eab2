"""Collects the wheels for machines that do not reach PyPI."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path


def collect_wheels(clone: Path, folder: Path, pip: Sequence[str | Path] = ()) -> None:
    """Put into `folder` the wheels of the clone's Hivemind, of its libraries, and of what builds and installs it.

    `pip`: the command of another Python's pip, if the wheels are not for this one.
    """
    lines = (clone / "scripts/requirements.txt").read_text().splitlines()
    with tempfile.TemporaryDirectory() as work:
        if not pip:
            subprocess.run([sys.executable, "-m", "venv", f"{work}/venv"], check=True)
            pip = [f"{work}/venv/bin/python", "-m", "pip"]
        pins = Path(work, "pins")
        pins.write_text("\n".join(line.removesuffix(" \\") for line in lines if "==" in line and line[0] != "#"))
        wheel = [*pip, "wheel", "--quiet", "--use-pep517", "--wheel-dir", str(folder)]
        subprocess.run([*wheel, "--constraint", str(pins), str(clone), "hatchling", "editables", "uv"], check=True)
