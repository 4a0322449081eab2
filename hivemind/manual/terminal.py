"""Render manual pages as terminal text, with fitted tables, indented code, and linked topics at the end."""

import re
import textwrap
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby

lazy from markdown_it.token import Token

from hivemind.manual.markdown import list_link_tokens, parse_markdown
from hivemind.manual.pages import Page, load_pages

Columns = Callable[[Sequence[Sequence[str]], int], list[str]]
"""A function that formats table rows as lines no wider than the given width.

The first row holds the headers.
"""
_INDENT = "    "
_MAX_UNBROKEN_CODE_CHARS = 40
_FIXED_SPACE = "\xa0"


def render_page_text(page: Page, width: int, columns: Columns, heading: Callable[[str], str]) -> str:
    """Render a page as text of at most `width` columns. `heading` is a function that emphasises a heading."""
    tokens = parse_markdown(page.text)
    lines = [line for block in _render_blocks(tokens, width, columns, heading) for line in (*block, "")]
    topics = {str(link.attrGet("href")).partition("#")[0].removesuffix(".md") for link in list_link_tokens(tokens)}
    others = sorted(topics & {each.topic for each in load_pages()} - {page.topic})
    if others:
        lines += [*_wrap_text(f"See also: {', '.join(f'`hivemind help {topic}`' for topic in others)}", width), ""]
    return "\n".join(lines)


def render_topic_list() -> str:
    """Return the list of all pages, grouped by guide."""
    lines = []
    widest = max(len(page.topic) for page in load_pages())
    for guide, members in groupby(load_pages(), lambda page: page.guide):
        lines += [f"{guide}:", *(f"  {page.topic:{widest}}  {page.title}" for page in members), ""]
    return "\n".join(lines)


def _render_blocks(
    tokens: Sequence[Token], width: int, columns: Columns, heading: Callable[[str], str]
) -> Iterator[Sequence[str]]:
    rows: list[list[str]] = []
    items: list[str] = []
    in_item = 0
    for place, token in enumerate(tokens):
        match token.type:
            case "heading_open":
                yield [heading(_render_inline_text(tokens[place + 1]))]
            case "fence" | "code_block":
                code = [f"{_INDENT}{line}".rstrip() for line in token.content.splitlines()]
                if in_item:
                    items += ["", *code, ""]
                else:
                    yield code
            case "tr_open":
                rows.append([])
            case "th_open" | "td_open":
                rows[-1].append(_strip_backticks_from_code_cell(_render_inline_text(tokens[place + 1])))
            case "table_close":
                yield columns(rows, width)
                rows = []
            case "list_item_open":
                in_item += 1
            case "list_item_close":
                in_item -= 1
            case "bullet_list_close" | "ordered_list_close":
                yield items
                items = []
            case "paragraph_open" if in_item:
                first = tokens[place - 1]
                mark = f"{first.info}. " if first.info else "- "
                items += _wrap_text(
                    _render_inline_text(tokens[place + 1]), width, mark if first.type == "list_item_open" else "   "
                )
            case "paragraph_open":
                yield _wrap_text(_render_inline_text(tokens[place + 1]), width)


def _wrap_text(text: str, width: int, start: str = "") -> list[str]:
    """Wrap text to `width`, without breaking short code spans. `start` is a list item's bullet or number."""
    kept = re.sub(rf"`[^`]{{,{_MAX_UNBROKEN_CODE_CHARS}}}`", lambda code: code[0].replace(" ", _FIXED_SPACE), text)
    lines = textwrap.wrap(
        kept,
        width,
        initial_indent=start,
        subsequent_indent=" " * len(start),
        break_long_words=False,
        break_on_hyphens=False,
    )
    return [line.replace(_FIXED_SPACE, " ") for line in lines]


def _render_inline_text(inline: Token) -> str:
    """Return an inline token's text, keeping the backticks around code."""
    parts = (
        f"`{part.content}`" if part.type == "code_inline" else " " if part.type == "softbreak" else part.content
        for part in inline.children or ()
    )
    return "".join(parts)


def _strip_backticks_from_code_cell(cell: str) -> str:
    """Remove the backticks from a table cell that contains only code."""
    return cell.replace("`", "") if re.fullmatch(r"(?:`[^`]+`(?:, )?)+", cell) else cell
