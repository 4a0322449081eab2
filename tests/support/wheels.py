"""Collects the wheels for machines that do not reach PyPI."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path


def find_pip(work: Path) -> list[str | Path]:
    """Return the command of a pip that runs on the system's Python, which the lab's machines and images have.

    pip evaluates markers for the Python that runs it, whatever `--python-version` says. An environment that uv has made
    has no pip, so `work` gets one.
    """
    python: str | Path = sys.executable
    if not find_spec("pip"):
        subprocess.run([sys.executable, "-m", "venv", work / "venv"], check=True)
        python = work / "venv/bin/python"
    return [python, "-m", "pip", "--python", "/usr/bin/python3"]


def collect_wheels(clone: Path, folder: Path, pip: Sequence[str | Path] = ()) -> None:
    """Put into `folder` the wheels of the clone's Hivemind, of its libraries, and of what builds and installs it.

    `pip`: the command of another Python's pip, if the wheels are not for the system's.
    """
    lines = (clone / "scripts/requirements.txt").read_text().splitlines()
    with tempfile.TemporaryDirectory() as work:
        pins = Path(work, "pins")
        pins.write_text("\n".join(line.removesuffix(" \\") for line in lines if "==" in line and line[0] != "#"))
        wheel = [*(pip or find_pip(Path(work))), "wheel", "--quiet", "--use-pep517", "--wheel-dir", str(folder)]
        subprocess.run([*wheel, "--constraint", str(pins), str(clone), "hatchling", "editables", "uv"], check=True)
