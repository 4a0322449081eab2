"""Tests that the dashboard's static files are consistent and refer only to existing assets and endpoints."""

import posixpath
import re
from urllib.parse import urlsplit

import pytest

from api.catalog import all_routes, list_websocket_routes
from api.resources.route import RouteTable
from hivemind.dashboard import load_static_files

FILES = load_static_files()
TEXTS = {path: file.body.decode() for path, file in FILES.items()}
OWN = {path: text for path, text in TEXTS.items() if "/vendor/" not in path and not path.startswith("/assets/")}
SCRIPTS = {path: text for path, text in OWN.items() if path.endswith(".js")}
ROUTES = RouteTable(all_routes())
OPERATIONS = {route.name for route in ROUTES.routes} | {socket.name for socket in list_websocket_routes()}


def test_all_referenced_assets_are_local_and_exist() -> None:
    for path, text in TEXTS.items():
        text = re.sub(r"/\*.*?\*/|(?<!\S)// .*", "", text, flags=re.DOTALL if path.endswith(".css") else re.NOFLAG)
        assert not re.findall(r"""(?:src|href|from|url)\s*[=(]?\s*["']?(?:https?:)?//""", text), path
    page = TEXTS["/"]
    named = re.findall(r'(?:src|href)="([\w./-]+\.\w+)"', page)
    assert {"tokens.css", "app.js", "icon.svg", "preact.js"} <= {name.rpartition("/")[2] for name in named}
    assert {f"/{name}" for name in named} <= set(FILES)
    for path, text in SCRIPTS.items():
        for name in re.findall(r'(?:from|import) "(\.[^"]+)"', text):
            assert posixpath.normpath(posixpath.join(posixpath.dirname(path), name)) in FILES, f"{path}: {name}"


def measure_luminance(colour: str) -> float:
    digits = colour if len(colour) == 6 else "".join(each * 2 for each in colour)
    linear = [each / 3294.6 if each <= 10 else ((each / 255 + 0.055) / 1.055) ** 2.4 for each in bytes.fromhex(digits)]
    return 0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2]


@pytest.mark.parametrize("theme", [":root {", ':root[data-theme="dark"] {'])
def test_every_text_colour_has_the_contrast_of_wcag_aa_on_every_background(theme: str) -> None:
    """A browser test sees only the colours that the names in its log happen to get."""
    tokens = TEXTS["/style/tokens.css"]
    colours = dict(re.findall(r"--([\w-]+): #(\w+)", tokens.partition(theme)[2].partition("}")[0]))
    for text in ("ink", "soft", "faint", "accent", "good", "busy", "bad", *(f"chart-{each}" for each in range(1, 7))):
        for background in ("ground", "panel", "raised", "sunk"):
            darker, lighter = sorted(measure_luminance(colours[each]) for each in (text, background))
            assert (lighter + 0.05) / (darker + 0.05) >= 4.5, (text, background)


def test_the_page_contains_nothing_that_its_csp_forbids() -> None:
    for path, text in OWN.items():
        if path.endswith(".html") or (path.count("/") == 1 and "." not in path):
            assert not re.findall(r"<script(?![^>]*\bsrc=)|<style|\son\w+=|\sstyle=", text), path
    assert not any(
        re.search(r"\.innerHTML|SetInnerHTML|outerHTML|insertAdjacentHTML|eval\(", text) for text in OWN.values()
    )


def list_requests(text: str) -> list[tuple[str, str]]:
    """The methods and paths of the requests in a script. Values in paths are replaced by `x`; one after a word is a
    query."""
    calls = re.findall(r"\b(get|post|put|patch|del|useLive|useRows|download)\(\s*([`\"])(/.*?)\2", text, re.DOTALL)
    methods = {"post": "POST", "put": "PUT", "patch": "PATCH", "del": "DELETE"}
    return [
        (methods.get(call, "GET"), re.sub(r"\$\{[^}]*\}", "x", re.sub(r"(?<=\w)\$\{.*", "", path)))
        for call, _, path in calls
    ]


@pytest.mark.parametrize("path", SCRIPTS)
def test_every_requested_endpoint_exists_in_the_api(path: str) -> None:
    for method, target in list_requests(SCRIPTS[path]):
        assert ROUTES.find(method, urlsplit(target).path), f"{method} {target}"
    for operation in re.findall(r'"((?:GET|POST|PUT|PATCH|DELETE|WS) /[^"]*)"', SCRIPTS[path]):
        assert operation in OPERATIONS


def test_the_pages_have_the_same_document() -> None:
    assert FILES["/apps"] == FILES["/nodes"] == FILES["/index.html"]
    assert FILES["/"].app
