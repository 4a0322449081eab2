"""Generates the proxy's error and maintenance pages, and the HAProxy rules that serve them. Does no I/O.

Only errors that the proxy generates get a page. A replica's errors pass through unchanged, because its clients may
parse them.
"""

import hashlib
from collections.abc import Iterable, Iterator
from pathlib import Path

from consensus.model.domain_page import DomainPage

_STATUSES = (502, 503, 504)
_HEADERS = "content-type 'text/html; charset=utf-8' hdr Cache-Control no-store"
_RETRY_AFTER_S = 120
_TEMPLATE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>{title}</title>
<body style="font: 1.1rem/1.5 system-ui, sans-serif; max-width: 32rem; margin: 20vh auto 0; padding: 0 1.5rem">
<h1 style="font-size: 1.6rem">{title}</h1>
<p>{text} Please try again in a few minutes.</p>
</body>
</html>
"""
_UNAVAILABLE = _TEMPLATE.format(title="This site is unavailable", text="Its server does not respond at the moment.")
_MAINTENANCE = _TEMPLATE.format(title="This site is under maintenance", text="It will be back soon.")


def make_page_files(pages: Iterable[DomainPage]) -> dict[str, str]:
    """Return the HTML files for `pages` and for the default pages, by file name."""
    return {
        _make_page_file_name(html): html
        for html in (_UNAVAILABLE, _MAINTENANCE, *(page.html for page in pages))
        if html
    }


def render_error_page_rules(folder: Path, html: str = _UNAVAILABLE) -> Iterator[str]:
    """Yield the backend or defaults lines that serve `html` for errors that the proxy generates."""
    for status in _STATUSES:
        yield f"http-error status {status} {_HEADERS} file {folder}/{_make_page_file_name(html)}"


def render_page_rules(page: DomainPage, folder: Path) -> Iterator[str]:
    """Yield the backend lines that serve a domain's maintenance page or custom error page."""
    if page.maintenance:
        file = _make_page_file_name(page.html or _MAINTENANCE)
        yield f"http-request return status 503 {_HEADERS} hdr Retry-After {_RETRY_AFTER_S} file {folder}/{file}"
    elif page.html:
        yield from render_error_page_rules(folder, page.html)


def _make_page_file_name(html: str) -> str:
    return f"page-{hashlib.blake2s(html.encode(), digest_size=16).hexdigest()}.html"
