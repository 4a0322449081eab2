"""Downloads Python packages for machines and images that do not reach PyPI, checked by the hashes of a lock file."""

import shutil
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

from tests.support.interpreters import write_conda_mirror

LOCKS = Path(__file__).parents[2] / "scripts/locks"
FOR_IMAGES = ("--only-binary=:all:", "--python-version=3.11")
"""pip's options for images, which have Debian 12's Python and no compiler."""


def find_pip(work: Path, target: str | Path = "/usr/bin/python3") -> list[str | Path]:
    """Return the command of a pip that runs on `target`: by default the system's Python, as on the lab's machines.

    pip evaluates markers for the Python that runs it, whatever `--python-version` says. An environment that uv has made
    has no pip, so `work` gets one.
    """
    python: str | Path = sys.executable
    if not find_spec("pip"):
        subprocess.run([sys.executable, "-m", "venv", work / "venv"], check=True)
        python = work / "venv/bin/python"
    return [python, "-m", "pip", "--python", target]


def run_pip(*arguments: str | Path, locks: Sequence[Path], pip: Sequence[str | Path] = ()) -> None:
    """Run pip's command `download` or `install` for the releases of lock files.

    `pip`: the command of another Python's pip, if the packages are not for the system's.
    """
    with tempfile.TemporaryDirectory() as work:
        command = [*(pip or find_pip(Path(work))), *arguments, "--quiet", "--no-deps", "--require-hashes"]
        # pip rejects a constraint from the environment if it is a range.
        without_constraints = ("env", "PIP_CONSTRAINT=/dev/null")
        subprocess.run([*without_constraints, *command, *(f"--requirement={lock}" for lock in locks)], check=True)


def collect_wheels(clone: Path, folder: Path, pip: Sequence[str | Path] = ()) -> None:
    """Put into `folder` the wheels of the clone's Hivemind, of its libraries, and of what builds and installs it.

    PySyncObj stays a source archive, because a wheel built from it would not have a hash of the lock file.
    `pip`: the command of another Python's pip, if the wheels are not for this one.
    """
    locks = clone / "scripts/locks"
    with tempfile.TemporaryDirectory() as work:
        pip = pip or find_pip(Path(work), sys.executable)
        run_pip("download", "--dest", folder, locks=[locks / "build.txt", locks / "uv.txt"], pip=pip)
        # pip needs a back end to read a source archive, and would download one without hashes.
        with zipfile.ZipFile(max(folder.glob("setuptools-*.whl"))) as setuptools:
            setuptools.extractall(backend := Path(work, "backend"))
        options = ("--dest", folder, "--use-pep517", "--no-build-isolation")
        run_pip("download", *options, locks=[locks / "program.txt"], pip=["env", f"PYTHONPATH={backend}", *pip])
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", folder], cwd=clone, check=True)


def collect_downloads(folder: Path) -> None:
    """Put into `folder` all that this checkout's `./scripts/install` downloads, apart from the system's packages."""
    root = LOCKS.parents[1]
    collect_wheels(root, folder)
    run_pip("download", "--dest", folder, locks=[root / "hivemind/installation/interpreter-tools.txt"])
    write_conda_mirror(folder / "conda-forge")


def format_offline_variables(folder: str | Path) -> str:
    """Return the shell words that make `./scripts/install` use a folder of `collect_downloads`."""
    return f"PIP_NO_INDEX=1 PIP_FIND_LINKS={folder} HIVEMIND_CONDA_CHANNEL=file://{folder}/conda-forge"


def install_released_libraries(sources: Path, target: Path) -> None:
    """Install into `target` the locked libraries of the release in `sources`, for Debian 12's Python 3.11."""
    uv, options = (sys.executable, "-m", "uv", "pip"), ("--quiet", "--python", sys.executable, "--python-version=3.11")
    # The release's lock file also has the libraries of its tests. uv drops those, and keeps the other pins and hashes.
    lock = shutil.copy(sources / "scripts/requirements.txt", sources / "libraries.txt")
    select = ("compile", *options, "--no-build-isolation", "--generate-hashes", "--output-file", lock, "pyproject.toml")
    subprocess.run([*uv, *select], cwd=sources, check=True)
    install = ("install", *options, "--no-build-isolation", "--require-hashes", "--no-deps", "--requirement", lock)
    subprocess.run([*uv, *install, "--link-mode=copy", "--target", target], cwd=sources, check=True)
