"""The pages lead to each other, and the lists of pages are complete."""

import re
from pathlib import Path

import pytest

from hivemind.manual.markdown import list_link_tokens, make_heading_anchor
from hivemind.manual.pages import INDEX, load_pages
from tests.hivemind.manual.shell import PAGES, ROOT, blocks, parse_page

DOCS = ROOT / "hivemind" / "docs"


def anchors(page: Path) -> set[str]:
    return {str(token.attrGet("id")) for token in parse_page(page) if token.type == "heading_open"}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_links_lead_to_files_and_their_headings(page: Path) -> None:
    gone = []
    for link in list_link_tokens(parse_page(page)):
        target, _, anchor = str(link.attrGet("href")).partition("#")
        file = page.parent / target if target else page
        if ":" not in target and not (file.exists() and (not anchor or anchor in anchors(file))):
            gone.append(f"{target}#{anchor}")
    assert not gone, ", ".join(gone)


def test_the_index_has_all_pages_with_their_titles() -> None:
    assert sorted([INDEX, *(page.topic for page in load_pages())]) == sorted(path.stem for path in DOCS.rglob("*.md"))
    wrong = [page.topic for page in load_pages() if not page.text.startswith(f"# {page.title}\n")]
    assert not wrong, f"hivemind/docs/{INDEX}.md has other titles for {', '.join(wrong)}"


def test_file_names_match_titles() -> None:
    wrong = [
        page.topic
        for page in load_pages()
        if page.guide != "Internals" and page.topic != make_heading_anchor(page.title)
    ]
    assert wrong == []


def test_reference_pages_open_with_a_paragraph() -> None:
    """A reader who arrives from a search needs the page's purpose before a table, a command or another heading."""
    after_title = {page.stem: parse_page(page)[3].type for page in (DOCS / "reference").glob("*.md")}
    assert [topic for topic, kind in after_title.items() if kind != "paragraph_open"] == []


def test_reference_pages_open_with_an_example() -> None:
    """The first 20 lines, which a reader sees without scrolling, have a code block or an example in words."""
    openings = {page.stem: " ".join(page.read_text().splitlines()[:20]) for page in (DOCS / "reference").glob("*.md")}
    assert [topic for topic, text in openings.items() if "```" not in text and "for example" not in text.lower()] == []


_UNTAGGED = re.compile(
    r"""(?:\bimage"?: "?|--image[ =])([a-z][\w./-]*)(?![\w./:@…-])"""
    r"|hivemind run [^\n`#]*? (nginx|postgres|redis|mysql|mariadb|alpine|busybox)(?![\w./:-])"
)
_OWN_IMAGES = {"hivemind", "hivemind/whoami", "web"}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_examples_name_images_with_a_version(page: Path) -> None:
    """`latest` moves on, as when PostgreSQL 18 changed the path of its data."""
    found = {match[1] or match[2] for block in blocks(page) for match in _UNTAGGED.finditer(block.text)}
    assert found - _OWN_IMAGES == set()
