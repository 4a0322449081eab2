"""The default tests pass with Python and all libraries built for arm64, under QEMU's user-mode emulation."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.lab.engines import why_no_releases
from tests.lab.platforms import download_arm64_python, make_arm64_launcher
from tests.tidy.sources import ROOT

pytestmark = [pytest.mark.soak, pytest.mark.needs("root", "unshare")]


def test_the_default_tests_pass_on_arm64(tmp_path: Path) -> None:
    if reason := why_no_releases():
        pytest.skip(reason)
    launcher, python = make_arm64_launcher(), tmp_path / "venv/bin/python"

    def run(*argv: str | Path) -> None:
        subprocess.run([*launcher, *argv], cwd=ROOT, check=True)

    run(download_arm64_python(tmp_path / "python"), "-m", "venv", "--without-pip", tmp_path / "venv")
    run(python, "-c", "import platform; assert platform.machine() == 'aarch64'")
    uv, options = (sys.executable, "-m", "uv"), ("--quiet", "--native-tls", "--no-build-isolation", "--python", python)
    for lock in ("scripts/locks/build.txt", "scripts/requirements.txt"):
        run(*uv, "pip", "install", *options, "--require-hashes", "-r", lock)
    run(*uv, "pip", "install", *options, "--no-index", "--no-deps", "-e", ".")
    run(python, "-m", "pytest", "--tier", "default", "-n", "0", "--require-all", "--basetemp", tmp_path / "tests")
