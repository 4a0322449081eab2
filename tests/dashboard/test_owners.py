"""Tests that the dashboard lists what stops when a user is deleted, and lets an admin take it over."""

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.browser


def test_deleting_a_user_lists_what_stops_and_an_admin_adopts_it(cluster, open_page):
    with cluster.client(1) as client:
        user = {"username": "leaver", "password": "plough nectar violin", "role": "operator"}
        pipeline = {"name": "left", "repository_url": "https://git.invalid/ann/site"}
        client.post("/api/users", json=user).raise_for_status()
        client.post("/api/cicd/pipelines", json=pipeline, auth=("leaver", user["password"])).raise_for_status()
        try:
            page = open_page("users")
            page.get_by_role("row", name="leaver").get_by_role("button", name="Delete").click()
            expect(page.get_by_role("dialog")).to_contain_text("pipeline default/left stops")
            page.get_by_role("dialog").get_by_role("button", name="Delete").click()
            expect(page.get_by_role("row", name="leaver")).to_have_count(0)

            page.get_by_role("link", name="Owners").click()
            row = page.get_by_role("row", name="pipeline default/left")
            expect(row).to_contain_text("stopped")
            row.get_by_role("button", name="Adopt").click()
            page.get_by_role("dialog").get_by_role("button", name="Adopt").click()
            expect(row).to_contain_text("active")
            expect(row).to_contain_text("admin")
        finally:
            client.delete("/api/cicd/pipelines/left").raise_for_status()
