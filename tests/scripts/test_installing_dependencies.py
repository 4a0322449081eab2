"""The installation of the locked dependencies by `scripts/lib.sh`, with the real uv and pip and a local wheel."""

import hashlib
import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow
UV = str(Path(sys.executable).with_name("uv"))
BACKEND = """
import shutil, build_tool
def build_editable(folder, *args, **kwargs):
    return shutil.copy("project-1-py3-none-any.whl", folder).rpartition("/")[2]
"""


def write_wheel(folder: Path, name: str) -> str:
    """Returns its hash."""
    path = folder / f"{name}-1-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.writestr(f"{name}.py", "")
        wheel.writestr(f"{name}-1.dist-info/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n")
        wheel.writestr(f"{name}-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{name}-1.dist-info/RECORD", "")
    return hashlib.sha256(path.read_bytes()).hexdigest()


def install(
    root: Path, uv: str, *, has_pip: bool, function: str = "install_locked", replaced: str = ""
) -> subprocess.CompletedProcess[str]:
    """Run a function of scripts/lib.sh in a small project. The wheel `replaced` is changed after it was locked."""
    (root / "scripts/locks").mkdir(parents=True)
    shutil.copy(Path(__file__).parents[2] / "scripts/lib.sh", root / "scripts")
    for name, locks in {"library": ("requirements", "locks/program"), "build_tool": ("locks/build",)}.items():
        line = f"{name}==1 --hash=sha256:{write_wheel(root, name)}\n"
        for lock in locks:
            (root / f"scripts/{lock}.txt").write_text(line)
    if replaced:
        with zipfile.ZipFile(root / f"{replaced}-1-py3-none-any.whl", "a") as wheel:
            wheel.comment = b"changed"
    write_wheel(root, "project")
    (root / "backend.py").write_text(BACKEND)
    (root / "pyproject.toml").write_text('[build-system]\nrequires=[]\nbuild-backend="backend"\nbackend-path=["."]\n')
    (root / "constraints").write_text("library<1\nunrelated<=2\n")
    variables = {"PATH": os.environ["PATH"], "HOME": str(root), "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(root)}
    variables |= dict.fromkeys(("PIP_CONSTRAINT", "UV_CONSTRAINT"), str(root / "constraints"))
    script = f"""
        set -euo pipefail
        . scripts/lib.sh
        "$0" -m venv --without-pip .venv
        {"add_pip" if has_pip else ""}
        uv=("$1" pip install --no-index --find-links .)
        {function}
        .venv/bin/python -c 'import library, project'
    """
    command = ["bash", "-c", script, sys.executable, uv]
    return subprocess.run(command, cwd=root, env=variables, capture_output=True, text=True)


@pytest.mark.parametrize(("uv", "has_pip"), [(UV, False), ("false", True)], ids=["uv", "fallback to pip"])
def test_installation_succeeds_silently_despite_constraints(tmp_path: Path, uv: str, has_pip: bool) -> None:
    done = install(tmp_path, uv, has_pip=has_pip)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_both_errors_are_shown_if_the_fallback_fails_too(tmp_path: Path) -> None:
    done = install(tmp_path, "false", has_pip=False)
    assert done.returncode == 1
    assert "run_uv" in done.stderr
    assert "No module named pip" in done.stderr


@pytest.mark.parametrize("replaced", ["library", "build_tool"])
@pytest.mark.parametrize("function", ["install_locked", "install_program"])
def test_a_wheel_with_another_hash_is_rejected(tmp_path: Path, function: str, replaced: str) -> None:
    done = install(tmp_path, UV, has_pip=False, function=function, replaced=replaced)
    assert done.returncode == 1
    assert f"Hash mismatch for `{replaced.replace('_', '-')}==1`" in done.stderr
