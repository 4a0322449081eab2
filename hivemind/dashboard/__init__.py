"""The dashboard: static files that use the API like any other client. No build step, no external resources.

static/index.html   the document of all pages
static/app.js       the frame around the pages; pages.js: their list; theme.js: light and dark
static/start.js     reloads the page if a part of it failed to load
static/core/        the connection to a node, live data, the login, URLs
static/parts/       UI components, such as tables, dialogs and charts
static/pages/       the pages
static/style/       the style: tokens.css has colours and text, layout.css the frame, parts.css the parts
static/vendor/      libraries, written by scripts/vendor_js

linked.py joins the modules of the pages into one file. docs/internals/extending.md says how to write a page.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping
from functools import cache
from importlib.resources import files
from importlib.resources.abc import Traversable

from msgspec.structs import replace

from api.deps import StaticFile
from hivemind.dashboard.linked import linked

_TYPES = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
    "txt": "text/plain; charset=utf-8",
}


@cache
def static_files() -> Mapping[str, StaticFile]:
    """The files by the path at which they are served. The pages of pages.js all have the same document.

    The document names the other files below a folder that is called after their content, from which browsers load them
    only once. They are at their own paths, too, for pages of another version. /app.js contains the modules that it
    imports.
    """
    served = dict(_read(files(__name__).joinpath("static"), "/"))
    app = linked({path: file.body.decode() for path, file in served.items() if path.endswith(".js")}, "/app.js")
    served["/app.js"] = replace(served["/app.js"], body=app.encode())
    digest = hashlib.sha256(b"".join(served[path].body for path in sorted(served))).hexdigest()[:12]
    folder = f"assets/{digest}"
    names = re.findall(r'\bpath: "([a-z-]*)"', served["/pages.js"].body.decode())
    document = StaticFile(_document(served["/index.html"].body.decode(), app, folder), _TYPES["html"], app=True)
    return {
        **served,
        **{f"/{folder}{path}": replace(file, lasting=True) for path, file in served.items() if path != "/index.html"},
        "/index.html": document,
        **{f"/{name}": document for name in (*names, "sso", "enter")},
    }


def _document(page: str, app: str, folder: str) -> bytes:
    """index.html with the files in `folder`. It names what `app` imports, so that browsers load all at once."""
    page = re.sub(r'(href|src)="(style|vendor|start|app)', rf'\1="{folder}/\2', page)
    libraries = re.findall(r'^import .* from "\./(.*)";$', app, re.MULTILINE)
    links = "".join(f'<link rel="modulepreload" href="{folder}/{path}">\n' for path in libraries)
    return page.replace("</head>", f"{links}</head>").encode()


def _read(folder: Traversable, path: str) -> Iterator[tuple[str, StaticFile]]:
    for file in folder.iterdir():
        if file.is_dir():
            yield from _read(file, f"{path}{file.name}/")
        else:
            served, kind = path + file.name, _TYPES[file.name.rpartition(".")[2]]
            yield served, StaticFile(file.read_bytes(), kind, framed=served == "/terminal/frame.html")
