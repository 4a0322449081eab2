"""Load the pages of the manual, which hivemind/docs/README.md lists by guide.

The files are in three folders. Topic names and URLs do not include the folder, so a page can move between them.
"""

import re
from collections.abc import Mapping
from functools import cache
from importlib.resources import files

from msgspec import Struct

_GUIDE = re.compile(r"^## ([^\n]+)$(.*?)(?=^## |\Z)", re.MULTILINE | re.DOTALL)
_ROW = re.compile(r"^\| \[([^]]+)\]\((\w+)/([\w-]+)\.md\) \| (.*?) ?\|$", re.MULTILINE)
_LINK_FOLDER = re.compile(r"(?<=\]\()(?:\.\./)?(?:(?:guide|reference|internals)/)?")
INDEX = "README"


class Page(Struct, frozen=True):
    """A page of the manual.

    Attributes:
        topic: the file name without its suffix. URLs and ``hivemind help`` use this name too.
        title: the heading.
        guide: the guide that it belongs to, such as ``Reference``.
        about: a short description of its content.
        text: its Markdown, with the folders removed from links.
    """

    topic: str
    title: str
    guide: str
    about: str
    text: str


@cache
def load_pages() -> tuple[Page, ...]:
    """Return all pages except the index, in the order in which the index lists them."""
    return tuple(
        Page(topic, title, guide, about, read_page_markdown(f"{folder}/{topic}"))
        for guide, rows in _GUIDE.findall(_read_docs_file(f"{INDEX}.md"))
        for title, folder, topic, about in _ROW.findall(rows)
    )


@cache
def load_redirects() -> Mapping[str, str]:
    """Map the old addresses of merged pages and renamed headings to their new ``TOPIC`` or ``TOPIC#ANCHOR``."""
    rows = (line.split() for line in _read_docs_file("redirects.txt").splitlines() if line and not line.startswith("#"))
    return dict(rows)


def read_page_markdown(path: str) -> str:
    """Return the Markdown of the page at `path` (given without ``.md``), with folders removed from links."""
    return _LINK_FOLDER.sub("", _read_docs_file(f"{path}.md"))


def _read_docs_file(path: str) -> str:
    return files("hivemind").joinpath("docs", path).read_text("utf-8")
