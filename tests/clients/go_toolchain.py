"""Builds programs with the Go client."""

import os
import shutil
import subprocess
from pathlib import Path

from tests.support.cluster import clean_environment

ROOT = Path(__file__).parents[2]
MODULE = ROOT / "api/clients/go"
PROGRAMS = Path(__file__).parent / "go"


def make_environment(folder: Path) -> dict[str, str]:
    """An environment in which Go downloads nothing and uses the user's build cache."""
    return {
        **clean_environment(),
        # Without the path in the cache's key, all copies of the module share one compilation.
        "GOFLAGS": "-mod=mod -trimpath",
        "GOPROXY": "off",
        "GOTOOLCHAIN": "local",
        "CGO_ENABLED": "0",
        "GOCACHE": os.environ.get("GOCACHE") or str(Path.home() / ".cache/go-build"),
        "HOME": str(folder),
    }


def build_program(folder: Path, name: str) -> Path:
    """Build a program of `PROGRAMS`, unchanged, within a copy of the client's module."""
    copy = folder / "module"
    if not copy.exists():
        shutil.copytree(MODULE, copy)
    shutil.copytree(PROGRAMS / name, copy / "programs" / name)
    program = folder / name
    argv = ["go", "build", "-o", str(program), f"./programs/{name}"]
    done = subprocess.run(argv, cwd=copy, env=make_environment(folder), capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    return program
