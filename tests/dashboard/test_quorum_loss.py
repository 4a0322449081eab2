"""Tests that the dashboard of a surviving node shows the lost quorum."""

from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.support.browser import load, logged_in
from tests.support.cluster import Cluster


@pytest.mark.soak
@pytest.mark.browser
def test_open_and_newly_loaded_pages_name_the_missing_voter(browser: Browser, tmp_path: Path) -> None:
    with Cluster(data_dir=tmp_path, nodes=2) as cluster, logged_in(browser, cluster, node=2) as context:
        page, voter = context.new_page(), cluster.node(1)
        load(page, cluster.node(2).url)
        voter.kill9()
        expect(page.locator(".alerts")).to_contain_text(f"the only voter, {voter.name}", timeout=60_000)
        page.reload()
        expect(page.locator(".alerts")).to_contain_text("has no quorum", timeout=60_000)
