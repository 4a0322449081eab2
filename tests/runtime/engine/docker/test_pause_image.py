"""Tests the pause image, whose containers hold a replica's network namespace."""

from __future__ import annotations

import platform
import subprocess
from pathlib import Path

import pytest

from consensus.model.architecture import normalize_architecture
from runtime.engine.docker.pause_image import build_sleep_executable
from runtime.engine.errors import InvalidSpec


def test_the_program_waits_until_it_is_killed(tmp_path: Path) -> None:
    path = tmp_path / "hold"
    path.write_bytes(build_sleep_executable(normalize_architecture(platform.machine())))
    path.chmod(0o755)
    process = subprocess.Popen([path])
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(0.2)
    process.kill()
    assert process.wait() == -9


def test_an_unknown_architecture_is_reported() -> None:
    with pytest.raises(InvalidSpec, match="an engine on amd64 or arm64, got one on s390x"):
        build_sleep_executable("s390x")
