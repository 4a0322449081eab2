"""Tests single sign-on in Chromium, with a real Gitea and with a misbehaving OpenID Connect provider."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from playwright.sync_api import Browser, Page, expect

from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.reader import Reader
from tests.support.browser import list_accessibility_violations, load, logged_in
from tests.support.cluster import Cluster, clean_environment
from tests.support.gitea import PASSWORD, Gitea
from tests.support.openid_provider import CLIENT_ID, CLIENT_SECRET, run_provider

pytestmark = [pytest.mark.browser, pytest.mark.soak]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, gitea: Gitea) -> Iterator[Cluster]:
    """Two nodes that trust Gitea's certificate."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(gitea.ca))
        with Cluster(nodes=2, data_dir=tmp_path_factory.mktemp("sso")) as made:
            yield made


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    with browser.new_context(ignore_https_errors=True) as context:
        yield context.new_page()


def call_api(cluster: Cluster, method: str, path: str, body: object = None) -> Any:
    with cluster.client(1) as client:
        answer = client.request(method, f"/api{path}", json=body)
    assert answer.is_success, answer.text
    return answer.json()["data"]


def log_out(page: Page) -> None:
    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_label("Password")).to_be_visible()


def get_status(page: Page, url: str, token: str) -> int:
    return page.request.get(url, headers={"Authorization": f"Bearer {token}"}).status


@contextmanager
def begin_in_terminal(cluster: Cluster, home: Path, *flags: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Yield `hivemind login --sso` at node 2, and the address that it prints."""
    environment = clean_environment() | {"HOME": str(home), "BROWSER": "true"}
    command = [*cluster.program, "login", "--sso", "--server", cluster.node(2).url, *flags]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(command, env=environment, text=True, **pipes) as process:
        try:
            yield process, next(line.strip() for line in process.stdout if line.startswith("http"))
        finally:
            process.kill()


def test_sso_with_gitea_handles_login_group_changes_and_logout(
    cluster: Cluster, gitea: Gitea, page: Page, tmp_path: Path
) -> None:
    first, second = cluster.node(1).url, cluster.node(2).url
    gitea.create_user("bob")
    ops, guests = gitea.create_team("acme", "ops", ["bob"]), gitea.create_team("acme", "guests", ["bob"])
    client_id, secret = gitea.create_application("Hivemind", [f"{first}/sso/git"])
    call_api(cluster, "POST", "/security/secrets/create", {"name": "git", "value": secret})
    for name, role in (("ops", "operator"), ("guests", "viewer")):
        call_api(cluster, "POST", "/groups", {"name": name, "roles": [role]})
    mappings = [{"provider_group": f"acme:{name}", "group": name} for name in ("ops", "guests")]
    provider = {"name": "git", "issuer": gitea.url, "client_id": client_id, "secret": "git", "mappings": mappings}
    call_api(cluster, "POST", "/login-providers", provider | {"dashboard_url": first})

    load(page, f"{second}/apps?kept=a%26b")
    button = page.get_by_role("link", name="Log in with git")
    expect(button).to_be_visible()
    assert list_accessibility_violations(page) == []
    button.click()
    page.locator("#user_name").fill("bob")
    page.locator("#password").fill(PASSWORD)
    page.get_by_role("button", name="Sign In").click()
    page.locator("#authorize-app").click()
    expect(page.get_by_text("bob@git", exact=True)).to_be_visible()
    assert page.url == f"{first}/apps?kept=a%26b"
    assert call_api(cluster, "GET", "/users/bob@git")["groups"] == ["guests", "ops"]
    expect(page.get_by_role("main").get_by_role("link", name="Deploy", exact=True)).to_be_visible()

    # A login in a terminal brings the changed group, which ends the dashboard's session.
    gitea.remove_member(ops, "bob")
    with begin_in_terminal(cluster, tmp_path, "--provider", "git") as (login, url):
        tab = page.context.new_page()
        tab.goto(url)
        expect(tab.get_by_text("go back to the terminal")).to_be_visible()
        assert "as bob@git until" in login.communicate(timeout=60)[0]
    assert call_api(cluster, "GET", "/users/bob@git")["groups"] == ["guests"]
    expect(page.get_by_role("dialog")).to_contain_text("Log in again")
    page.get_by_role("link", name="Log in with git").click()
    expect(page.get_by_role("dialog")).to_have_count(0)
    expect(page.get_by_role("heading", name="Services")).to_be_visible()
    expect(page.get_by_role("main").get_by_role("link", name="Deploy", exact=True)).to_have_count(0)

    with begin_in_terminal(cluster, tmp_path, "--provider", "git", "--no-browser") as (login, url):
        tab.goto(url)
        assert "as bob@git until" in login.communicate(tab.get_by_label("Code").input_value() + "\n", timeout=60)[0]

    token, me = page.evaluate("localStorage.getItem('hivemind.token')"), f"{second}/api/auth/me"
    assert get_status(page, me, token) == 200
    log_out(page)
    assert get_status(page, f"{first}/api/auth/me", token) == 401
    gitea.remove_member(guests, "bob")
    button.click()
    expect(page.get_by_role("alert")).to_contain_text("no mapping of provider git admits you")
    assert "suspended" in call_api(cluster, "GET", "/users/bob@git")["lapse"]


def test_a_provider_is_added_in_the_form_and_its_errors_are_shown(
    cluster: Cluster, browser: Browser, page: Page
) -> None:
    root = cluster.node(1).url
    call_api(cluster, "POST", "/security/secrets/create", {"name": "small", "value": CLIENT_SECRET})
    with run_provider() as provider:
        with logged_in(browser, cluster) as context:
            admin = context.new_page()
            load(admin, f"{root}/users/providers")
            admin.get_by_role("button", name="New provider").click()
            values = {"Name": "small", "Issuer": provider.url, "Client ID": CLIENT_ID, "Client secret": "small"}
            for label, value in (values | {"Mappings": "ops"}).items():
                admin.get_by_role("dialog").get_by_label(label, exact=True).fill(value)
            admin.get_by_role("dialog").locator("button[type=submit]").click()
            expect(admin.get_by_role("cell", name=f"{root}/sso/small")).to_be_visible()

        load(page, root)
        button, person = page.get_by_role("link", name="Log in with small"), provider.claims
        for claims, reason in (
            ({"iss": "https://other.test"}, "its issuer"),
            ({"aud": "other"}, "its audience"),
            ({"nonce": "other"}, "its nonce"),
            ({"exp": 1}, "has expired"),
        ):
            provider.claims = person | claims
            button.click()
            expect(page.get_by_role("alert")).to_contain_text(reason)
            page.get_by_role("link", name="Back to the login").click()
        provider.claims = person
        with pytest.MonkeyPatch.context() as patch:
            authorise = provider.authorise
            patch.setattr(provider, "authorise", lambda url: authorise(url) | {"state": "browser.other"})
            button.click()
            expect(page.get_by_role("alert")).to_contain_text("does not match")
        assert page.evaluate("localStorage.getItem('hivemind.token')") is None

        for key_id in ("second", "third"):
            provider.keys = {key_id: ec.generate_private_key(ec.SECP256R1())}
            load(page, f"{root}/sso/small?next=//127.0.0.1:9/")
            expect(page.get_by_text("ann@small", exact=True)).to_be_visible()
            expect(page).to_have_url(re.compile(f"^{re.escape(root)}/$"))
            log_out(page)


def test_the_single_sign_on_guide_works(cluster: Cluster, tmp_path: Path) -> None:
    Reader(cluster, tmp_path, {}).follow(*pages(["single-sign-on"]))
    assert call_api(cluster, "GET", "/login-providers/company")["display_name"] == "Acme"
