"""The manual's commands on machines of `DebianLab`."""

import subprocess
import tomllib
from functools import cache
from pathlib import Path

import pytest

from tests.hivemind.manual.followed import pages
from tests.lab.debian import Machine, why_no_debian

ROOT = Path(__file__).parents[2]
VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
TOPICS = ("install", "machines", "recovery", "requirements", "settings", "upgrading")
PAGES = [page.read_text() for page in pages(["README", *TOPICS])]


def typed(machine: Machine, command: str, **words: str) -> str:
    """Runs a command of the pages, with `words` in place of its examples."""
    assert any(command in page.replace("\\|", "|") for page in PAGES), command
    for example, word in words.items():
        assert example in command
        command = command.replace(example, word)
    return machine.shell(command)


def pinned(first: Machine) -> dict[str, str]:
    """The words of the pages' install commands, for the machine `first`, where somebody has logged in."""
    words = first.shell("hivemind cluster token --command").split()
    return {"FIRST": first.address, "PIN": words[words.index("--pinnedpubkey") + 1]}


@cache
def build_package() -> Path:
    """The Debian package of this checkout. Skips the test where the machines cannot run."""
    if (reason := why_no_debian()) is not None:
        pytest.skip(reason)
    done = subprocess.run([ROOT / "scripts/package"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return Path(done.stderr.split()[-1])
