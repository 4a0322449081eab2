"""Docstrings lead to pages that a reader of the repository can open."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.tidy.sources import PACKAGES, ROOT, lines

PAGES = (ROOT / "README.md", ROOT / "CHANGELOG.md", *sorted((ROOT / "hivemind" / "docs").rglob("*.md")))
OTHER_PROJECTS = frozenset({"PROTOCOL.md", "config.md", "task_model.md", "instructions.md"})
"""Public pages of graphql-ws, the OCI image specification and SwarmKit, and those of Dokploy's templates."""
_TICKET = re.compile(r"\b(?:issues?|bars?) #?\d", re.IGNORECASE)
_PAGE = re.compile(r"[\w./-]+\.md\b")


@pytest.mark.slow
def test_python_files_cite_no_tickets_and_only_pages_of_the_repository() -> None:
    pages = OTHER_PROJECTS | {path.name for path in PAGES}
    found = [
        place
        for place, line in lines(*PACKAGES, "scripts", "tests")
        if _TICKET.search(line) or (".md" in line and any(Path(page).name not in pages for page in _PAGE.findall(line)))
    ]
    assert not found, ", ".join(found)
