"""Parse the Markdown of the manual's pages: CommonMark with tables, as GitHub renders it."""

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from itertools import pairwise

from msgspec import Struct
lazy from markdown_it import MarkdownIt
lazy from markdown_it.token import Token


class Section(Struct, frozen=True):
    """A heading of `level` 1 to 6, with the text up to the next heading. `anchor` is "" for the page's title."""

    level: int
    title: str
    anchor: str
    text: str


@cache
def create_parser() -> MarkdownIt:
    return MarkdownIt("commonmark", {"html": True}).enable("table")


def parse_markdown(text: str) -> Sequence[Token]:
    """Parse Markdown into tokens, and give each heading a unique `id` attribute."""
    tokens = create_parser().parse(text)
    used: dict[str, int] = {}
    for heading, inline in pairwise(tokens):
        if heading.type == "heading_open":
            name = make_heading_anchor(extract_text(inline))
            used[name] = used.get(name, -1) + 1
            heading.attrSet("id", f"{name}-{used[name]}" if used[name] else name)
    return tokens


def make_heading_anchor(heading: str) -> str:
    """Return the anchor that GitHub generates for a heading."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def extract_text(inline: Token) -> str:
    """Return the text of a heading, paragraph or table cell, without markup."""
    return "".join(" " if part.type == "softbreak" else part.content for part in inline.children or ())


def split_into_sections(tokens: Sequence[Token]) -> Iterator[Section]:
    level, title, name, words = 0, "", "", list[str]()
    for place, token in enumerate(tokens):
        if token.type == "heading_open":
            if title:
                yield Section(level, title, name, " ".join(words))
            level, title, words = int(token.tag[1]), extract_text(tokens[place + 1]), []
            name = "" if level == 1 else str(token.attrGet("id"))
        elif token.type == "inline" and tokens[place - 1].type != "heading_open":
            words.append(extract_text(token))
        elif token.type == "fence":
            words.append(" ".join(token.content.split()))
    yield Section(level, title, name, " ".join(words))


def extract_section(text: str, anchor: str) -> str:
    """Return the section at `anchor`, with its subsections, as the Markdown of a page whose title is its heading.

    Raises ValueError if no heading has the anchor.
    """
    headings = [
        (token.map[0], int(token.tag[1]), token.attrGet("id"))
        for token in parse_markdown(text)
        if token.type == "heading_open" and token.map
    ]
    first = [name for _, _, name in headings].index(anchor)
    start, top_level, _ = headings[first]
    lines = text.split("\n")
    end = next((line for line, level, _ in headings[first + 1 :] if level <= top_level), len(lines))
    for line, _, _ in headings:
        lines[line] = lines[line].removeprefix("#" * (top_level - 1))
    return "\n".join(lines[start:end])


def list_link_tokens(tokens: Iterable[Token]) -> Iterator[Token]:
    """Iterate over the opening tokens of all links."""
    return (
        part for token in tokens if token.type == "inline" for part in token.children or () if part.type == "link_open"
    )
