"""Tests imports when user modules with the names of Hivemind's packages are next to a program or on PYTHONPATH."""

import subprocess
import sys
from pathlib import Path

import pytest

from hivemind.package_import_priority import NAMES
from tests.support.cluster import clean_environment

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
DAEMON = "import hivemind.node.daemon, consensus.store.state; print(consensus.store.state.__file__)"


@pytest.fixture
def foreign_modules(tmp_path: Path) -> Path:
    """A folder with a module or a package of each name; importing one fails."""
    for name in NAMES:
        path = tmp_path / f"{name}.py"
        if name in ("membership", "runtime"):
            path = tmp_path / name / "__init__.py"
            path.parent.mkdir()
        path.write_text(f"raise SystemExit('the foreign {name} was imported')\n")
    return tmp_path


def run_program(folder: Path, *argv: str | Path) -> str:
    """The program's standard output. The program must succeed."""
    environment = {**clean_environment(), "PYTHONPATH": f"{folder}:{ROOT}"}
    done = subprocess.run(argv, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_client_works_alongside_foreign_modules(foreign_modules: Path) -> None:
    program = foreign_modules / "program.py"
    program.write_text(
        "from hivemind.client import Client, ClientEvent, Page, Response, SyncClient\n"
        "import hivemind.client.exec\n"
        "with SyncClient('http://127.0.0.1:4483') as client: print(client.server)\n"
    )
    assert run_program(foreign_modules, sys.executable, program) == "http://127.0.0.1:4483\n"


def test_the_command_imports_its_own_packages(foreign_modules: Path) -> None:
    assert "--data-dir" in run_program(foreign_modules, sys.executable, "-m", "hivemind", "daemon", "--help")
    install_finder = f"from hivemind import package_import_priority as own; own.install_finder(); {DAEMON}"
    assert run_program(foreign_modules, sys.executable, "-c", install_finder).strip() == str(
        ROOT / "consensus/store/state.py"
    )
