"""The commands in the pages: in blocks of the language `console`, and in the text as `code`."""

import re
import shlex
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import NamedTuple

from markdown_it.token import Token

from hivemind.manual.markdown import parse_markdown

ROOT = Path(__file__).parents[3]
PAGES = (ROOT / "README.md", ROOT / "CHANGELOG.md", *sorted((ROOT / "hivemind" / "docs").rglob("*.md")))
_PROMPT = re.compile(r"[\w-]*([$#]) +")
_SUBSTITUTION = re.compile(r"\$\(([^()]*)\)")


class Block(NamedTuple):
    """A block of code. `line` is that of its fence in the page."""

    page: str
    line: int
    language: str
    text: str


_parse_text = cache(parse_markdown)


def parse_page(page: Path) -> Sequence[Token]:
    """Parse `page`. The cache goes by the text, since tests write several pages to one path."""
    return _parse_text(page.read_text())


def blocks(page: Path) -> Iterator[Block]:
    for token in parse_page(page):
        if token.type == "fence":
            assert token.map is not None
            yield Block(page.stem, token.map[0] + 1, token.info, token.content)


def spans(page: Path) -> Iterator[tuple[int, str]]:
    """Code in the text, with the line of its paragraph."""
    for token in parse_page(page):
        for part in token.children or ():
            if part.type == "code_inline":
                yield (token.map or (0,))[0] + 1, part.content


def typed(console: str, prompts: str = "$#") -> Iterator[tuple[str, str]]:
    """The commands of a block, each with the output that follows it.

    `prompts`: ``#`` for those that root types on machines of the cluster, ``$`` for all others.
    """
    lines = iter(console.splitlines())
    command, output = "", list[str]()
    for line in lines:
        if (prompt := _PROMPT.match(line)) is None:
            output.append(line)
            continue
        if command:
            yield command, "\n".join(output)
        command, output = line[prompt.end() :], []
        while command.endswith("\\"):
            command = command[:-1] + next(lines)
        if prompt[1] not in prompts:
            command = ""
    if command:
        yield command, "\n".join(output)


def simple_commands(text: str) -> Iterator[list[str]]:
    """The words of each command in a line of a shell: ``a | b $(c)`` has three."""
    while (inner := _SUBSTITUTION.search(text)) is not None:
        yield from simple_commands(inner[1])
        text = f"{text[: inner.start()]}output{text[inner.end() :]}"
    lexer = shlex.shlex(text, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    words: list[str] = []
    redirected = False
    for word in lexer:
        if redirected:
            redirected = False
        elif set(word) <= set("<>"):
            redirected = True
        elif set(word) <= set("();<>|&"):
            yield words
            words = []
        elif words or not re.match(r"\w+=", word):
            words.append(word)
    yield words
