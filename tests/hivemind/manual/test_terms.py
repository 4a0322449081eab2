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
    "cron": "scheduled-jobs",
    "environment variables": "configuring",
    "healthchecks": "health",
    "docker registry": "images",
    "container options": "containers",
    "logging": "debugging",
    # k3s
    "quick start": "first-site",
    "high availability": "three-machines",
    "private registry": "updating",
    "backup and restore": "backing-up",
    "cluster access": "laptop",
    "installation": "install",
    "multicloud": "networks-and-clouds",
    "architecture": "architecture",
    # Coolify
    "rolling updates": "rollouts",
    "persistent storage": "keeping-data",
    "load balancing": "ports",
    "notifications": "getting-alerts",
    "firewall": "public-server",
    "basic auth": "domains",
    "wildcard certificates": "domains",
    "OAuth": "single-sign-on",
    "automated cleanup": "disk-space",
    "patching": "running-machines",
    "terminal access": "looking-inside",
    "Cloudflare": "https",
    # Patroni
    "REST API": "api",
    "replication modes": "postgres",
    "YAML configuration": "settings",
    "FAQ": "faq",
    # Other common terms
    "disaster recovery": "disaster-recovery",
    "point in time recovery": "postgres-recovery",
    "retention": "backup-policy",
    "service discovery": "networking",
    "two-factor": "second-factor",
    "zero downtime": "updating",
    "RBAC": "users",
}


@pytest.mark.parametrize(("term", "topic"), TERMS.items())
def test_help_shows_the_page_or_suggests_it_first(term, topic):
    title = next(page.title for page in load_pages() if page.topic == topic)
    text = CliRunner().invoke(cli, ["help", *term.split()]).output
    assert text.startswith(f"{title}\n") or re.findall(r"Did you mean `hivemind help (\S+)`", text) == [topic], text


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
