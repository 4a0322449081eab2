"""Tests two-factor authentication in the browser: required setup, login, and turning it off."""

import time
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.support.authenticator_app import compute_code
from tests.support.cluster import Cluster

pytestmark = [pytest.mark.browser, pytest.mark.soak]


def test_required_2fa_is_set_up_used_and_turned_off(browser: Browser, tmp_path: Path) -> None:
    with Cluster(nodes=1, data_dir=tmp_path) as cluster, browser.new_context(ignore_https_errors=True) as context:
        with cluster.client(1) as client:
            client.put("/api/config/auth.require_totp", json={"value": True}).raise_for_status()
        page, errors = context.new_page(), []
        page.on("pageerror", lambda error: errors.append(error))
        page.goto(cluster.node(1).url)

        def give_password() -> None:
            page.get_by_label("User name").fill("admin")
            page.get_by_label("Password").fill(cluster.admin_password)
            page.get_by_role("button", name="Log in").click()

        give_password()
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("requires two-factor authentication")
        dialog.get_by_label("Password").fill(cluster.admin_password)
        dialog.get_by_role("button", name="Set up").click()
        expect(dialog.get_by_role("img", name="QR code")).to_be_visible()
        url = f"otpauth://totp/?secret={dialog.locator('.secret').inner_text()}"
        dialog.get_by_label("Code", exact=True).fill(compute_code(url, time.time()))
        dialog.get_by_role("button", name="Turn on").click()
        codes = page.get_by_role("dialog", name="Recovery codes").locator("pre").inner_text().split()
        dialog.get_by_role("button", name="Close").click()
        expect(page.get_by_role("link", name="Stacks", exact=True).first).to_be_visible()

        page.get_by_role("button", name="Log out").click()
        give_password()
        expect(page.get_by_label("Code")).to_be_focused()
        page.keyboard.type(compute_code(url, time.time() + 30) + "\n")
        expect(page.get_by_role("link", name="Stacks", exact=True).first).to_be_visible()
        page.get_by_role("button", name="Two-factor authentication").click()
        dialog.get_by_label("Password").fill(cluster.admin_password)
        dialog.get_by_label("Code", exact=True).fill(codes[0])
        dialog.get_by_role("button", name="Turn off").click()
        expect(page.get_by_role("heading", name="Hivemind")).to_be_visible()
        give_password()
        expect(dialog).to_contain_text("requires two-factor authentication")
        assert errors == []
