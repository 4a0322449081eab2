"""The pages of the manual. hivemind/docs/README.md lists them by guide.

The files are in three folders, but topics and web addresses have no folder, so a page can move between them.
"""

from __future__ import annotations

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
    """A page.

    Attributes:
        topic: the file's name without its suffix; also the name in addresses and for ``hivemind help``.
        title: the heading.
        guide: the guide that it belongs to, such as ``User guide``.
        about: what it contains, in a few words.
        text: in Markdown, with links that name no folder.
    """

    topic: str
    title: str
    guide: str
    about: str
    text: str


@cache
def pages() -> tuple[Page, ...]:
    """All pages but the index, in its order."""
    return tuple(
        Page(topic, title, guide, about, text_of(f"{folder}/{topic}"))
        for guide, rows in _GUIDE.findall(_read(f"{INDEX}.md"))
        for title, folder, topic, about in _ROW.findall(rows)
    )


@cache
def redirects() -> Mapping[str, str]:
    """Map the addresses of merged pages and renamed headings to their new ones: ``TOPIC`` or ``TOPIC#ANCHOR``."""
    rows = (line.split() for line in _read("redirects.txt").splitlines() if line and not line.startswith("#"))
    return dict(rows)


def text_of(path: str) -> str:
    """Return the Markdown at `path`, which has no suffix, without the folders in its links."""
    return _LINK_FOLDER.sub("", _read(f"{path}.md"))


def _read(path: str) -> str:
    return files("hivemind").joinpath("docs", path).read_text("utf-8")
