"""The manual at ``/docs``: its addresses lead to files that it serves, and its policy forbids nothing that it needs."""

import json
import re
from urllib.parse import urljoin

import pytest

from hivemind.dashboard import load_static_files
from hivemind.manual.pages import load_pages, load_redirects
from hivemind.manual.site import site

ELSEWHERE = {"/", "/api/docs", *load_static_files()}


@pytest.fixture(scope="module")
def files():
    return site()


@pytest.fixture(scope="module")
def html(files):
    return {path: file.body.decode() for path, file in files.items() if file.content_type.startswith("text/html")}


@pytest.mark.slow
def test_urls_resolve_to_files(files, html) -> None:
    topics = [*(page.topic for page in load_pages()), *(old for old in load_redirects() if "#" not in old)]
    assert set(html) == {"/docs", "/docs/", *(f"/docs/{topic}" for topic in topics)}
    for path, page in html.items():
        for address in re.findall(r'(?:href|src)="([^"]*)"', page):
            target, _, anchor = urljoin(f"http://node{path}", address).removeprefix("http://node").partition("#")
            if not target.startswith("http"):
                assert target in files or target in ELSEWHERE, f"{path}: {address}"
                assert not anchor or f'id="{anchor}"' in html[target], f"{path}: {address}"


def test_pages_contain_nothing_that_their_csp_forbids(files, html) -> None:
    for path, page in html.items():
        assert not re.findall(r"<script(?![^>]*\bsrc=)|<style|<[^>]*\s(?:on\w+|style)=", page), path
    assert b"innerhtml" not in files["/docs/manual.js"].body


def test_the_search_finds_sections(files, html) -> None:
    found = json.loads(files["/docs/search.json"].body)
    for topic, _, title, anchor, *_ in found:
        assert title, topic
        assert f'id="{anchor}"' in html[f"/docs/{topic}"] or not anchor, (topic, anchor)
