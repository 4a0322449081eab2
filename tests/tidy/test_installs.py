"""Scripts and tests download Python and npm packages only with hashes, and tests choose their pip in one place."""

import re
from collections.abc import Iterator
from functools import cache

import pytest

from tests.tidy.sources import ROOT, read_texts

_INSTALLER = re.compile(
    r"\bpip3?(\(.*\))? (install|download|wheel)\b|\bpip_install |\*find_pip\(|\brun_uv [$-]|\b(uvx|pipx) "
    r"|\buv (add|build|run|sync|tool install)\b|\bnpx (?!--no\b)[\w*@-]|\bnpm (add|exec|i|install|pack|update)\b"
)
_CHECKED = re.compile(r"--(require-hashes|no-index|offline)\b")
_OWN_PIP = re.compile(r"""(?<!')"pip3?", "(install|download|wheel)"|"-m", "pip"|bin/pip3?(?=")""")
_TEXTS = ("tests/api/", "tests/tidy/test_installs.py")
"""These tests only compare such commands as text, for example in generated Dockerfiles."""

WITHOUT_HASHES = {
    "scripts/lib.sh": {
        "pip_install $@ --no-deps": "`install_project`, which installs local files",
        "-e $root[dev]": "--newest and --lowest are unpinned on purpose",
        "uv=(": "selects the installer for `pip_install`",
        "${compile[@]} $@": "`pip_install` itself",
        "--use-pep517 $@": "`pip_install` itself",
    },
    "scripts/vendor_js": {"npm pack": "the script checks the archive's hash"},
    "scripts/bench/state_maps.py": {"pip install immutables": "a message"},
    "tests/hivemind/manual/followed.py": {"uv tool install": "a line of the manual"},
    "tests/hivemind/upgrade/test_upgrade_plan.py": {"uv tool install": "a message"},
    "tests/integration/test_generated_builds.py": {"npm install": "runs in an image that is offline"},
    "tests/support/frameworks.py": {
        "_run(": "soaks in which today's generators and package managers create a project and its lock file",
        "uv sync": "text of a Dockerfile",
    },
}
"""File → a part of a command → why it needs no hashes."""
OWN_PIP = {
    "tests/support/wheels.py": "the mechanism",
    "tests/e2e/test_installed_client.py": "installs a local wheel, offline",
    "tests/scripts/test_arm64.py": "uv selects the wheels for the emulated Python",
}
"""File → why it does not use `find_pip`."""


def find_unchecked(text: str) -> list[str]:
    """Return the commands in a script or a module that may download packages without hashes, as shell words."""
    lines = [line for line in text.replace("\\\n", "").splitlines() if re.search("pip|uv|np[mx]", line)]
    commands = [" ".join(re.sub(r"""["',]""", " ", line).split()) for line in lines]
    return [each for each in commands if each[0] != "#" and _INSTALLER.search(each) and not _CHECKED.search(each)]


@cache
def _read_modules() -> dict[str, str]:
    texts = read_texts("tests", "scripts", ".ci")
    return {name: text for name, text in texts if not name.startswith(_TEXTS) and re.search("pip|uv|np[mx]", text)}


def _read_scripts() -> Iterator[tuple[str, str]]:
    """Yield the name and text of each shell script, Dockerfile and workflow."""
    for folder in ("scripts", ".ci", ".github", "tests/lab"):
        for path in (ROOT / folder).rglob("*"):
            if path.suffix in ("", ".sh", ".yml") and path.is_file():
                yield path.relative_to(ROOT).as_posix(), path.read_text()


def test_packages_are_downloaded_with_hashes() -> None:
    texts = (*_read_scripts(), *_read_modules().items())
    found = {(name, each) for name, text in texts for each in find_unchecked(text)}
    allowed = {(name, part) for name, parts in WITHOUT_HASHES.items() for part in parts}
    matches = {(known, each) for known in allowed for each in found if known[0] == each[0] and known[1] in each[1]}
    assert not sorted(found - {each for _, each in matches}), (
        "add a lock file to scripts/locks, and use `install_hashed` or `ensure_npm_packages` of scripts/lib.sh, "
        "or `run_pip` of tests/support/wheels.py"
    )
    assert not allowed - {known for known, _ in matches}, "remove these from WITHOUT_HASHES"


def test_wheels_are_downloaded_by_the_pip_of_find_pip() -> None:
    found = {name for name, text in _read_modules().items() if _OWN_PIP.search(text)}
    assert found == OWN_PIP.keys(), "use `run_pip` or `find_pip` of tests/support/wheels.py, or update OWN_PIP"


@pytest.mark.parametrize(
    ("command", "is_unchecked"),
    [
        ('pip_install --constraint "$pins" .', True),
        ("python -m pip install \\\n  schemathesis==4.1", True),
        ("python -m pip install \\\n  --require-hashes -r lock", False),
        ("uv build --wheel", True),
        ("npm install --no-save typescript@7.1.2", True),
        ("npm ci", False),
        ("# pip install uv", False),
        ('run([folder / "venv/bin/pip", "install", "uv"])', True),
        ('run([*find_pip(work), "download", "flask"])', True),
        ('run(["npx", "--yes", "create-vite@7"])', True),
    ],
)
def test_which_commands_lack_hashes(command: str, is_unchecked: bool) -> None:
    assert bool(find_unchecked(command)) is is_unchecked
