"""Render the manual as a web site under ``/docs``, open to anyone who can reach a node.

All links are relative, so a proxy may serve the site under a different path.
"""

import json
import re
from collections.abc import Mapping, Sequence
from html import escape
from importlib.resources import files
from itertools import groupby

lazy from markdown_it.token import Token

from api.deps import StaticFile
from hivemind.manual.markdown import create_parser, list_link_tokens, parse_markdown, split_into_sections
from hivemind.manual.pages import INDEX, Page, load_pages, load_redirects, read_page_markdown

_CONTENT_TYPES = {
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "png": "image/png",
    "html": "text/html; charset=utf-8",
    "md": "text/markdown; charset=utf-8",
    "json": "application/json",
    "yaml": "application/yaml",
}
_PAGE_LINK = re.compile(r"([\w-]+)\.md(#.*)?")


def site() -> Mapping[str, StaticFile]:
    """Build the site's files, keyed by URL path. This takes about 0.2 s of CPU time.

    A page is at ``/docs/TOPIC``, and its Markdown at the same path with ``.md`` appended. The index is at ``/docs`` and
    ``/docs/``. Only browsers see a URL's fragment, so static/manual.js handles the redirects.
    """
    index = Page(INDEX, "Manual", "", "", read_page_markdown(INDEX))
    served = {"/docs": _render_page(index, below="docs/"), "/docs/": _render_page(index, below="")}
    found = []
    for page in load_pages():
        tokens = parse_markdown(page.text)
        served[f"/docs/{page.topic}"] = _render_page(page, below="", tokens=tokens)
        served[f"/docs/{page.topic}.md"] = _make_static_file("md", page.text)
        found += [
            (page.topic, page.title, each.title, each.anchor, each.text, "" if each.anchor else page.about)
            for each in split_into_sections(tokens)
        ]
    for old, new in load_redirects().items():
        if "#" not in old:
            page = next(each for each in load_pages() if each.topic == new.partition("#")[0])
            notice = f"# Page moved\n\nSee [{page.title}]({new}).\n"
            served[f"/docs/{old}"] = _render_page(Page(old, page.title, "", "", notice), below="")
            served[f"/docs/{old}.md"] = served[f"/docs/{page.topic}.md"]
    served["/docs/search.json"] = _make_static_file(
        "json", json.dumps(found, ensure_ascii=False, separators=(",", ":"))
    )
    for name in ("manual/static", "docs", "docs/guide"):
        for file in files("hivemind").joinpath(name).iterdir():
            suffix = file.name.rpartition(".")[2]
            if suffix in ("css", "js", "png", "json", "yaml"):
                served[f"/docs/{file.name}"] = StaticFile(file.read_bytes(), _CONTENT_TYPES[suffix])
    return served


def _make_static_file(suffix: str, text: str) -> StaticFile:
    return StaticFile(text.encode(), _CONTENT_TYPES[suffix])


def _render_page(page: Page, *, below: str, tokens: Sequence[Token] | None = None) -> StaticFile:
    """Render a page as HTML. `below` is the relative URL prefix that leads from this page to the other pages."""
    tokens = parse_markdown(page.text) if tokens is None else tokens
    for link in list_link_tokens(tokens):
        if (match := _PAGE_LINK.fullmatch(str(link.attrGet("href")))) is not None:
            topic = "" if match[1] == INDEX else match[1]
            link.attrSet("href", f"{below}{topic}{match[2] or ''}" or "./")
    content = create_parser().renderer.render(tokens, create_parser().options, {})
    content = content.replace("<table>", '<div class="scroll"><table>').replace("</table>", "</table></div>")
    content = re.sub(r'(<img src=")(?!https?:)', rf"\g<1>{below}", content)
    title = "Hivemind manual" if page.topic == INDEX else f"{escape(page.title)} – Hivemind manual"
    moved = {
        old.partition("#")[2]: new.removeprefix(INDEX)
        for old, new in load_redirects().items()
        if old.partition("#")[0] == page.topic
    }
    return _make_static_file(
        "html",
        f"""<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title>
<link rel="icon" href="{below}../icon.svg" type="image/svg+xml">
<link rel="stylesheet" href="{below}manual.css">
<script type="module" src="{below}manual.js"></script>
</head>
<body data-redirects="{escape(json.dumps(moved))}">
<a class="skip" href="#content">Skip to content</a>
<header>
<a class="home" href="{below or "./"}">Hivemind manual</a>
<form id="search" role="search" data-pages="{below}" hidden>
<input type="search" aria-label="Search the manual" placeholder="Search ( / )" autocomplete="off">
</form>
<p>
<a class="narrow" href="#pages">Pages</a>
<a href="{below}../">Dashboard</a>
<a href="{below}../api/docs">API reference</a>
</p>
</header>
<div id="results" role="region" aria-label="Search results" aria-live="polite" hidden></div>
<div id="page">
<main id="content" tabindex="-1">
{content}</main>
{_render_navigation(page, tokens, below)}
</div>
</body>
</html>
""",
    )


def _render_navigation(page: Page, tokens: Sequence[Token], below: str) -> str:
    """Render the navigation: all pages grouped by guide, plus the sections of the current page."""
    items = []
    for guide, members in groupby(load_pages(), lambda each: each.guide):
        items.append(f"<h2>{escape(guide)}</h2>\n<ul>")
        for each in members:
            here = each.topic == page.topic
            current = ' aria-current="page"' if here else ""
            parts = "".join(
                f'<li><a href="#{part.anchor}">{escape(part.title)}</a></li>'
                for part in (split_into_sections(tokens) if here else ())
                if part.level == 2
            )
            parts = f"<ul>{parts}</ul>" if parts else ""
            items.append(f'<li><a href="{below}{each.topic}"{current}>{escape(each.title)}</a>{parts}</li>')
        items.append("</ul>")
    return '<nav id="pages" aria-label="Pages" tabindex="-1">\n' + "\n".join(items) + "\n</nav>"
