"""The industry's terms lead to the right page, as the first result of `hivemind help` and of the web site's search."""

import re
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner

from hivemind.cli.main import cli
from hivemind.manual.pages import load_pages
from hivemind.manual.site import site

TERMS = {
    # From the page names of Kamal's manual
    "cron": "running-apps",
    "environment variables": "running-apps",
    "healthchecks": "apps",
    "docker registry": "images",
    "container options": "apps",
    "logging": "monitoring",
    # k3s
    "quick start": "quick-start",
    "high availability": "high-availability",
    "private registry": "running-apps",
    "backup and restore": "storage-and-backups",
    "cluster access": "quick-start",
    "installation": "installation",
    "multicloud": "high-availability",
    "architecture": "architecture",
    # Coolify
    "rolling updates": "updates-and-rollbacks",
    "persistent storage": "storage-and-backups",
    "load balancing": "networking",
    "notifications": "going-to-production",
    "firewall": "going-to-production",
    "basic auth": "domains",
    "wildcard certificates": "domains",
    "OAuth": "users-and-roles",
    "automated cleanup": "node-management",
    "patching": "server-maintenance",
    "terminal access": "running-apps",
    "Cloudflare": "https",
    # Patroni
    "REST API": "api",
    "replication modes": "postgresql",
    "YAML configuration": "installation",
    "FAQ": "overview",
    # Other common terms
    "disaster recovery": "restores",
    "point in time recovery": "postgresql",
    "retention": "backups",
    "service discovery": "networking",
    "two-factor": "users-and-roles",
    "zero downtime": "running-apps",
    "autoscale": "apps",
    "RBAC": "users-and-roles",
}


@pytest.mark.parametrize(("term", "topic"), TERMS.items())
def test_help_shows_the_page_or_suggests_it_first(term, topic):
    title = next(page.title for page in load_pages() if page.topic == topic)
    text = CliRunner().invoke(cli, ["help", *term.split()]).output
    is_shown = text.startswith(f"{title}\n") or f"This is a section of `hivemind help --manual {topic}`" in text
    assert is_shown or re.findall(r"Did you mean `hivemind help (\S+)`", text) == [topic], text


@pytest.mark.parametrize(
    ("term", "topic"), [("uninstall", "upgrading"), ("disk full", "emergencies"), ("redis", "stack-deploys")]
)
def test_help_finds_other_forms_of_a_term(term, topic):
    assert f"Did you mean `hivemind help {topic}`" in CliRunner().invoke(cli, ["help", term]).output


def test_help_finds_the_words_of_a_phrase_separately():
    assert "`hivemind help networking`" in CliRunner().invoke(cli, ["help", "firewall", "ports"]).output
    assert "Did you mean" not in CliRunner().invoke(cli, ["help", "firewall", "zeppelin"]).output


@pytest.mark.browser
def test_the_search_lists_the_page_first():
    # The unit tests of this module need no Playwright.
    from tests.support.browser import chromium, load

    files, found = site(), {}

    def serve(route):
        if file := files.get(urlsplit(route.request.url).path):
            route.fulfill(body=file.body, content_type=file.content_type)
        else:
            route.fulfill(status=404)

    with chromium() as browser:
        page = browser.new_page()
        page.route("**/*", serve)
        load(page, "http://127.0.0.1/docs/")
        for term in TERMS:
            page.fill("#search input", "")
            page.fill("#search input", term)
            found[term] = page.locator("#results:visible a").first.get_attribute("href").partition("#")[0]
    assert found == TERMS
