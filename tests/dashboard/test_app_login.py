"""Tests a login-protected app in Chromium with the real HAProxy, set up as in the manual."""

import pytest
from playwright.sync_api import Page, expect

from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.reader import Reader
from tests.support.browser import chromium, list_accessibility_violations, load
from tests.support.cluster import Cluster
from tests.support.openid_provider import CLIENT_ID, run_provider
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.browser, pytest.mark.haproxy, pytest.mark.soak]
WIKI, HIVE = "https://wiki.example.com/", "https://hive.example.com/"
(PAGE,) = pages(["app-login"])
PASSWORD = "seven-green-kettles"


def log_in(page: Page, name: str, password: str) -> None:
    page.get_by_label("User name").fill(name)
    page.get_by_label("Password").fill(password)
    page.get_by_role("button", name="Log in").click()


def wait_status(page: Page, status: int) -> None:
    script = "fetch('/', {cache: 'no-store'}).then((answer) => answer.status)"
    wait_until(lambda: page.evaluate(script) == status, 60, f"status {status}")


def test_members_can_log_in_at_any_node_until_they_lose_the_group_or_log_out(tmp_path_factory) -> None:
    with Cluster(nodes=2, data_dir=tmp_path_factory.mktemp("cluster")) as cluster, cluster.client(1) as admin:

        def set_members(*members: str) -> None:
            admin.put("/api/groups/staff", json={"roles": [], "members": members}).raise_for_status()

        def is_served(domain: str) -> bool:
            found = admin.get(f"/api/domains/{domain}").json()["data"]
            return found["certificate"]["status"] == "valid" and found["answering_nodes"] == 2

        admin.put("/api/config/domains.acme_directory", json={"value": "cluster"}).raise_for_status()
        admin.post("/api/users", json={"username": "ann", "password": PASSWORD}).raise_for_status()
        Reader(cluster, tmp_path_factory.mktemp("reader"), {"nginx": "hivemind/whoami"}).follow(PAGE)
        wait_until(lambda: is_served("wiki.example.com") and is_served("hive.example.com"), 60, "both domains")
        one, two = (node.address for node in cluster.nodes)
        rules = f"--host-resolver-rules=MAP hive.example.com {one}, MAP *.example.com {two}"
        with chromium(rules, "--no-proxy-server") as browser, browser.new_context(ignore_https_errors=True) as context:
            page = context.new_page()
            load(page, f"{WIKI}?a=1#part")
            log_in(page, "ann", PASSWORD)
            expect(page.get_by_role("alert")).to_contain_text("ann is in no group")
            assert not list_accessibility_violations(page)

            set_members("ann")
            page.reload()
            page.wait_for_url(f"{WIKI}?a=1#part")
            wait_status(page, 200)
            assert [each["name"] for each in context.cookies(WIKI)] == ["__Host-hivemind_login"]
            set_members()
            wait_status(page, 401)
            set_members("ann")
            wait_status(page, 200)

            admin.post("/api/auth/rotate-keys").raise_for_status()
            wait_status(page, 401)
            page.reload()
            page.wait_for_url(f"{WIKI}?a=1#part")
            wait_status(page, 200)

            other = context.new_page()
            load(other, f"{HIVE}enter")
            other.get_by_role("button", name="Log out").click()
            wait_status(page, 401)

            log_in(other, "admin", cluster.admin_password)
            expect(other.get_by_role("status")).to_contain_text("You are logged in")
            load(other, f"{HIVE}domains")
            other.get_by_role("button", name="Add a domain").click()
            other.get_by_label("Domain", exact=True).fill("docs.example.com")
            other.get_by_label("Service", exact=True).select_option("default/wiki")
            other.get_by_label("Login for groups").fill("staff, ops")
            other.get_by_role("button", name="Add", exact=True).click()
            wait_until(lambda: admin.get("/api/domains/docs.example.com").is_success, 60, "the new domain")
            load(other, f"{HIVE}domains/docs.example.com")
            expect(other.get_by_text("login for staff, ops")).to_be_visible()

            with run_provider() as provider, browser.new_context(ignore_https_errors=True) as private:
                spec = {"name": "company", "issuer": provider.url, "client_id": CLIENT_ID, "dashboard_url": HIVE}
                mappings = [{"provider_group": "ops", "group": "staff"}]
                admin.post("/api/login-providers", json=spec | {"mappings": mappings}).raise_for_status()
                provider.secret, provider.metadata = None, {"token_endpoint_auth_methods_supported": ["none"]}
                page = private.new_page()
                load(page, f"{WIKI}?a=1#part")
                page.get_by_role("link", name="Log in with company").click()
                page.wait_for_url(f"{WIKI}?a=1#part")
                wait_status(page, 200)
                admin.delete("/api/login-providers/company").raise_for_status()
                wait_status(page, 401)
