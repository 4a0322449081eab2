"""The help topics and web addresses of released versions still lead to a page and a heading."""

from pathlib import Path
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner

from hivemind.cli.main import cli
from hivemind.manual.markdown import parse_markdown, split_into_sections
from hivemind.manual.pages import INDEX, load_pages, load_redirects, read_page_markdown
from hivemind.manual.site import site

RELEASED = Path(__file__).with_name("released.txt").read_text().split()
"""Every ``TOPIC`` and ``TOPIC#ANCHOR`` of versions 0.5.0 to 0.9.0."""


@pytest.fixture(scope="module")
def addresses():
    """The heading at each address."""
    texts = {INDEX: read_page_markdown(INDEX)} | {page.topic: page.text for page in load_pages()}
    return {
        f"{topic}#{each.anchor}".rstrip("#"): each.title
        for topic, text in texts.items()
        for each in split_into_sections(parse_markdown(text))
    }


def resolve(address):
    topic, mark, anchor = address.partition("#")
    return load_redirects().get(address) or load_redirects().get(topic, topic).partition("#")[0] + mark + anchor


def test_released_urls_resolve(addresses):
    broken = [address for address in RELEASED if resolve(address) not in addresses]
    assert not broken, "hivemind/docs/redirects.txt needs lines for:\n" + "\n".join(broken)


def test_redirects_lead_from_old_urls_to_current_ones(addresses):
    assert [f"{old} {new}" for old, new in load_redirects().items() if old in addresses or new not in addresses] == []


@pytest.mark.slow
def test_help_shows_the_page_or_section_that_replaced_a_topic(addresses):
    for topic in {address for address in RELEASED if "#" not in address} - set(addresses):
        text = CliRunner().invoke(cli, ["help", "--manual", topic]).output
        assert text.startswith(f"{addresses[resolve(topic)]}\n"), topic


@pytest.mark.browser
def test_browsers_follow_redirects():
    # The unit tests of this module need no Playwright.
    from tests.support.browser import chromium

    files = site()

    def serve(route):
        if file := files.get(urlsplit(route.request.url).path):
            route.fulfill(body=file.body, content_type=file.content_type)
        else:
            route.fulfill(status=404)

    def kind(old):
        topic = old.partition("#")[0]
        return (
            topic == INDEX,
            "#" in old,
            old in load_redirects(),
            topic in load_redirects(),
            topic == resolve(old).partition("#")[0],
        )

    samples = {kind(old): old for old in RELEASED if resolve(old) != old}
    assert samples
    with chromium() as browser:
        for old in samples.values():
            page = browser.new_page()
            page.route("**/*", serve)
            page.goto(f"http://127.0.0.1/docs/{old.removeprefix(INDEX)}", wait_until="commit")
            page.wait_for_url(f"http://127.0.0.1/docs/{resolve(old).removeprefix(INDEX)}")
