"""Tests the catalogue in the dashboard. tests/e2e/test_catalog.py installs a database there."""

from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import expect

from tests.dashboard.conftest import MARKUP
from tests.support.browser import list_accessibility_violations, load
from tests.support.cli import command_line
from tests.support.templates import LOGO, save

pytestmark = pytest.mark.browser


def test_a_template_is_found_and_planned_and_its_texts_are_escaped(open_page: Any, cluster: Any) -> None:
    hosts: set[str] = set()
    page = open_page("catalog", prepare=lambda page: page.on("request", lambda each: hosts.add(each.url.split("/")[2])))
    expect(page.get_by_role("link", name="broken")).to_be_visible()
    page.get_by_label("Category").select_option("tools")
    expect(page.get_by_role("link", name="broken")).to_be_hidden()
    expect(page.get_by_text(MARKUP)).to_be_visible()
    page.get_by_role("link", name="who").click()
    page.get_by_label("Domain").fill("who.localhost")
    page.get_by_label("GREETING").fill(MARKUP)
    page.get_by_label("Backups").fill("/backups")
    page.get_by_label("Backups to keep").fill("12")
    page.get_by_label("Durable responses").select_option("true")
    page.get_by_text("More settings").click()
    page.get_by_label("Publish port 22222 on").fill("22223")
    page.get_by_role("button", name="Show the plan").click()
    expect(page.get_by_text("Backups beyond the newest 12 are deleted.")).to_be_visible()
    expect(page.get_by_text("0.5 s, and reads are not delayed")).to_be_visible()
    expect(page.get_by_text("open without HTTPS: 22223/tcp")).to_be_visible()
    expect(page.get_by_text("Stack who is served at https://who.localhost/.")).to_be_visible()
    assert not list_accessibility_violations(page)
    assert not page.locator("main img, main a[href^=javascript]").count()
    assert hosts <= {cluster.node(1).url.split("/")[2]}

    page.goto(f"{cluster.node(1).url}/catalog/templates/team/broken")
    expect(page.get_by_role("alert")).to_contain_text("It cannot be installed: broken.yaml: line 3")


def test_a_search_ranks_name_matches_first(open_page: Any, cluster: Any) -> None:
    names = ["press", "press-with-db", "bpress", "another"]
    files = {f"{name}.yaml": "# tags: press" for name in names}
    with cluster.client(1) as client:
        client.put("/api/catalog/sources/ranked", json={"template_files": files}).raise_for_status()
        try:
            page = open_page("catalog")
            page.get_by_label("Search templates").fill("Press")
            expect(page.get_by_role("table", name="templates").get_by_role("link")).to_have_text(names)
        finally:
            client.delete("/api/catalog/sources/ranked").raise_for_status()


def test_a_logo_is_shown_and_runs_no_script_when_opened_directly(open_page: Any, cluster: Any, tmp_path: Path) -> None:
    cli = command_line(cluster, 1)
    save({"drawn app.yaml": "# logo: svgs/a.svg", "svgs/a.svg": LOGO}, tmp_path)
    assert cli("catalog", "source", "add", "logos", str(tmp_path)).exit_code == 0
    try:
        page = open_page("catalog")
        logo = page.get_by_role("link", name="drawn app").locator("img")
        expect(logo).to_have_js_property("naturalWidth", 9)
        # In a window of its own, because the browser reports the blocked scripts as errors.
        with page.context.browser.new_context() as window:
            direct = window.new_page()
            load(direct, logo.evaluate("image => image.src"))
            assert direct.evaluate("[document.documentElement.tagName, window.ran, origin]") == ["svg", None, "null"]
            load(direct, (tmp_path / "svgs/a.svg").as_uri())
            assert direct.evaluate("window.ran"), "without the node's headers, the scripts do run"
    finally:
        assert cli("catalog", "source", "rm", "logos").exit_code == 0
