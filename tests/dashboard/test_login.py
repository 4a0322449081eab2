"""Tests that the login page warns when the password would be sent in cleartext."""

import pytest
from playwright.sync_api import Browser, expect

from tests.support.cluster import API_PORT, Cluster

pytestmark = pytest.mark.browser


def test_a_page_without_tls_warns_and_leads_to_https(cluster: Cluster, browser: Browser) -> None:
    node = cluster.node(1)
    with browser.new_context(ignore_https_errors=True) as context:
        page = context.new_page()
        # The page does not recognise this spelling as loopback.
        page.goto(f"http://[::ffff:{node.address}]:{API_PORT}/")
        expect(page.get_by_role("note")).to_contain_text("clear text")
        page.get_by_role("link", name="Use HTTPS").click()
        page.wait_for_url("https://**")
        expect(page.get_by_role("button", name="Log in")).to_be_visible()
        expect(page.get_by_role("note")).to_have_count(0)
        page.get_by_label("User name").fill("admin")
        page.get_by_label("Password").fill(cluster.admin_password)
        page.get_by_role("button", name="Log in").click()
        expect(page.get_by_role("link", name="Stacks", exact=True).first).to_be_visible()
