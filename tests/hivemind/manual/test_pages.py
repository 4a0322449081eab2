"""The pages lead to each other, and the lists of pages are complete."""

from __future__ import annotations

from pathlib import Path

import pytest

from hivemind.manual.markdown import links
from hivemind.manual.pages import INDEX, pages
from tests.hivemind.manual.shell import PAGES, ROOT, parse_page

DOCS = ROOT / "hivemind" / "docs"


def anchors(page: Path) -> set[str]:
    return {str(token.attrGet("id")) for token in parse_page(page) if token.type == "heading_open"}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_links_lead_to_files_and_their_headings(page: Path) -> None:
    gone = []
    for link in links(parse_page(page)):
        target, _, anchor = str(link.attrGet("href")).partition("#")
        file = page.parent / target if target else page
        if ":" not in target and not (file.exists() and (not anchor or anchor in anchors(file))):
            gone.append(f"{target}#{anchor}")
    assert not gone, ", ".join(gone)


def test_the_index_has_all_pages_with_their_titles() -> None:
    assert {page.topic for page in pages()} == {path.stem for path in DOCS.glob("*.md")} - {INDEX}
    wrong = [page.topic for page in pages() if not page.text.startswith(f"# {page.title}\n")]
    assert not wrong, f"hivemind/docs/{INDEX}.md has other titles for {', '.join(wrong)}"
