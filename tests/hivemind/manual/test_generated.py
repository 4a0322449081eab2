"""The commands for generated files, on the page about extending Hivemind, change nothing in a copy of the clone."""

from __future__ import annotations

import filecmp
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.shell import ROOT, blocks, typed


@pytest.mark.slow
def test_generated_files_are_up_to_date(tmp_path: Path) -> None:
    (page,) = pages(["extending"])
    clone = tmp_path / "clone"
    ignored = shutil.ignore_patterns(".*", "__pycache__", "node_modules", "dist")
    shutil.copytree(ROOT, clone, ignore=ignored)
    (clone / ".venv").symlink_to(sys.prefix)
    commands = [command for block in blocks(page) if block.language == "console" for command, _ in typed(block.text)]
    assert len(commands) == 2
    for command in commands:
        done = subprocess.run(["bash", "-c", command], cwd=clone, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
    changed = [str(path) for path in changed_files(filecmp.dircmp(ROOT, clone, ignore=["__pycache__", ".venv"]))]
    assert changed == []


def changed_files(compared: filecmp.dircmp[str]) -> list[str]:
    below = [name for each in compared.subdirs.values() for name in changed_files(each)]
    return [*compared.diff_files, *compared.right_only, *below]
