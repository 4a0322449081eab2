"""Follows the checklists of extending.md in a copy of the repository, as their reader does."""

import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

from tests.hivemind.manual.shell import parse_page


def list_blocks(page: Path, heading: str) -> Iterator[tuple[str, str, str]]:
    """Yield the language and text of each code block in a section, with the first path of the paragraph before it."""
    section, path = "", ""
    for before, token in pairwise(parse_page(page)):
        if before.type == "heading_open":
            section = token.content
        elif token.type == "inline":
            path = next(iter(re.findall(r"`(\w+/[\w/]+\.\w+)`", token.content)), "")
        elif token.type == "fence" and section == heading:
            yield token.info, token.content, path


def apply_section(page: Path, heading: str, clone: Path) -> None:
    """Create the file of each Python block, and add the lines of each diff block."""
    blocks = list(list_blocks(page, heading))
    assert blocks, f"{page.name} has no code under {heading!r}"
    for language, text, path in blocks:
        file = clone / path
        if language == "diff":
            for hunk in text.split("@@\n"):
                file.write_text(_insert_hunk(file.read_text(), hunk, f"{page.name}, {path}"))
        else:
            assert not file.exists(), f"{page.name} creates {path}, which exists: choose another example"
            file.write_text(text)


def _insert_hunk(text: str, hunk: str, place: str) -> str:
    lines = hunk.splitlines(keepends=True)
    before = "\n" + "".join(line[1:] for line in lines if line.startswith(" "))
    assert text.count(before) == 1, f"{place}: update the diff block. The file must have these lines once:{before}"
    return text.replace(before, "\n" + "".join(line[1:] for line in lines))
