"""The lock files have hashes, agree with each other, and have what their inputs ask for."""

import json
import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
LOCKS = ROOT / "scripts/locks"
ALL = ROOT / "scripts/requirements.txt"
_LOCKED = re.compile(r"^([\w.-]+)==(\S+)", re.MULTILINE)
_HASHED = re.compile(r"[\w.-]+==\S+( ;[^\\]+)?( +--hash=sha256:[0-9a-f]{64})+")


def read_lines(path: Path) -> list[str]:
    """Return the requirements in a file, each with its continuation lines."""
    return [line for line in path.read_text().replace("\\\n", "").splitlines() if line and not line.startswith("#")]


def read_releases(lock: Path) -> set[tuple[str, str]]:
    return {(canonicalize_name(name), version) for name, version in _LOCKED.findall(lock.read_text())}


def read_inputs() -> dict[Path, list[str]]:
    """Return the requirements from which scripts/lock makes each lock file."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    guestbook, notes, ledger = (
        read_lines(ROOT / f"tests/applications/projects/{name}/requirements.txt")
        for name in ("guestbook", "notes", "ledger")
    )
    return {
        ALL: [*project["dependencies"], *project["optional-dependencies"]["dev"]],
        LOCKS / "program.txt": project["dependencies"],
        LOCKS / "image-python.txt": guestbook,
        LOCKS / "image-python-slim.txt": [*notes, *ledger],
        LOCKS / "image-guestbook.txt": [each for each in guestbook if "celery" not in each],
        **{path.with_suffix(".txt"): read_lines(path) for path in LOCKS.glob("*.in")},
    }


@pytest.mark.parametrize("lock", [ALL, *sorted(LOCKS.glob("*.txt"))], ids=lambda path: path.name)
def test_every_locked_release_is_one_that_the_project_allows(lock: Path) -> None:
    locked, wrong = read_releases(lock), []
    for text in read_inputs()[lock]:
        asked = Requirement(text)
        versions = [version for name, version in locked if name == canonicalize_name(asked.name)]
        if not versions or not all(asked.specifier.contains(version, prereleases=True) for version in versions):
            wrong.append(f"{text}: {versions}")
    assert not wrong, "run ./scripts/lock"


def test_python_lock_files_have_only_hashed_releases() -> None:
    lines = [line for lock in (ALL, *LOCKS.glob("*.txt")) for line in read_lines(lock)]
    assert not [line for line in lines if not _HASHED.fullmatch(line)], "run ./scripts/lock"


def test_lock_files_for_the_same_environment_pin_the_same_releases() -> None:
    """Otherwise users would get other releases than the tests use."""
    others = set().union(*(read_releases(LOCKS / f"{name}.txt") for name in ("program", "build", "compiled", "uv")))
    only_for_compiling = {"setuptools", "immutables", "thriftpy2", "ijson", "ply"}
    assert {name for name, _ in others - read_releases(ALL)} == only_for_compiling, "run ./scripts/lock"


@pytest.mark.parametrize("manifest", sorted(LOCKS.glob("*/package.json")), ids=lambda path: path.parent.name)
def test_npm_lock_files_have_hashes_and_name_no_registry(manifest: Path) -> None:
    packages = json.loads(manifest.with_name("package-lock.json").read_text())["packages"]
    assert packages.pop("")["dependencies"] == json.loads(manifest.read_text())["dependencies"], "run ./scripts/lock"
    assert not [name for name, entry in packages.items() if "resolved" in entry or "integrity" not in entry]
