"""Tests the New stack page, with a real engine and a git server."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

from tests.dashboard.conftest import MARKUP
from tests.support.browser import list_accessibility_violations, load, logged_in, open_tab
from tests.support.images import BUSYBOX_IMAGE
from tests.support.stack_site import Site, open_site

pytestmark = [pytest.mark.browser, pytest.mark.docker, pytest.mark.soak]

RUN_MS = 120_000
_SERVER = f"FROM {BUSYBOX_IMAGE}\nEXPOSE 3000\nSTOPSIGNAL SIGKILL\nCMD httpd -f -p $PORT\n"


@pytest.fixture(scope="module")
def site(docker_host, tmp_path_factory) -> Iterator[Site]:
    with open_site(docker_host, tmp_path_factory.mktemp("site")) as opened:
        opened.ask("PUT", "/config/domains.acme_directory", {"value": "cluster"})
        opened.ask("PUT", "/config/domains.base", {"value": "apps.test"})
        yield opened


@pytest.fixture
def page(browser, site) -> Iterator[Page]:
    with logged_in(browser, site.cluster) as context:
        page = context.new_page()
        load(page, f"{site.cluster.node(1).url}/new")
        yield page
        assert not list_accessibility_violations(page)


def click(page: Page, name: str) -> None:
    page.get_by_role("button", name=name, exact=True).click()


def fill(page: Page, fields: dict[str, str]) -> None:
    for label, text in fields.items():
        page.get_by_label(label, exact=True).fill(text)


def list_domains(site: Site, stack: str) -> list[tuple[str, str]]:
    return [
        (each["service"], each["route"]["domain"]) for each in site.ask("GET", f"/stacks/{stack}/settings")["routes"]
    ]


def test_a_repository_is_read_before_it_is_deployed(site, page):
    files = {"docs-site/index.html": "", "api/Dockerfile": _SERVER, "api/package.json": "{}"}
    site.git.push(MARKUP, {**files, "api/.env.example": "API_TOKEN=\nTITLE=\nUNUSED="})
    fill(page, {"Repository URL": site.git.url})
    click(page, "Continue")
    expect(page.get_by_role("alert")).to_contain_text("deploy one of the folders api, docs-site", timeout=RUN_MS)
    expect(page.get_by_label("Branch", exact=True)).to_have_value("main")

    fill(page, {"Folder": "docs-site", "Name": "shop"})
    click(page, "Continue")
    page.get_by_text("Generated Dockerfile", exact=True).click(timeout=RUN_MS)
    with page.expect_download() as download:
        click(page, "Download Dockerfile")
    assert "FROM nginx:stable-alpine" in download.value.path().read_text()

    fill(page, {"Folder": "api"})
    click(page, "Continue")
    expect(page.locator(".facts")).to_contain_text(MARKUP, timeout=RUN_MS)
    expect(page.get_by_label("Port", exact=True)).to_have_value("3000")
    expect(page.get_by_label("Domain", exact=True)).to_have_value("shop.apps.test")
    expect(page.get_by_label("Variables", exact=True)).to_have_value("API_TOKEN=\nTITLE=\nUNUSED=")
    fill(page, {"Port": "4000", "Variables": 'API_TOKEN=s3cret-token\nTITLE="a b"\nUNUSED='})
    click(page, "Deploy")
    expect(page.locator("header.page")).to_contain_text("is running", timeout=RUN_MS)
    env = site.get_app("shop", "web")["env"]
    assert env == {"API_TOKEN": "$(HIVEMIND_SECRET_API_TOKEN)", "TITLE": "a b", "PORT": "4000"}
    assert list_domains(site, "shop") == [("web", "shop.apps.test")]
    assert site.ask("GET", "/stacks/shop")["source"]["poll_interval"] == "1m"
    open_tab(page, "Settings")
    click(page, "Show the build method and Dockerfile")
    expect(page.get_by_text("is detected as: Dockerfile")).to_be_visible(timeout=RUN_MS)


def test_two_build_candidates_prompt_a_choice_and_a_failed_build_is_corrected(site, page):
    site.ask("PUT", "/config/builds.node_image", {"value": BUSYBOX_IMAGE})
    compose = f"services: {{db: {{image: {BUSYBOX_IMAGE}}}}}"
    manifest = '{"scripts": {"start": "node server.js"}}'
    site.git.push("Both", {"both/compose.yaml": compose, "both/package.json": manifest, "both/.env": "DEBUG=1"})
    fill(page, {"Repository URL": site.git.url})
    click(page, "Continue")
    fill(page, {"Folder": "both", "Name": "both"})
    click(page, "Continue")
    expect(page.get_by_text("What should be deployed?")).to_be_visible(timeout=RUN_MS)
    expect(page.get_by_role("button", name="Continue")).to_be_disabled()
    click(page, "The application")
    expect(page.locator(".facts")).to_contain_text("node server.js", timeout=RUN_MS)
    page.get_by_text("Build settings", exact=True).click()
    fill(page, {"Install command": 'test -n "$API_TOKEN"', "Build command": "exit 7"})
    click(page, "Continue")
    expect(page.locator(".facts")).to_contain_text("exit 7", timeout=RUN_MS)
    expect(page.get_by_label("Variables", exact=True)).to_have_value("DEBUG=")
    fill(page, {"Variables": "API_TOKEN=s3cret-token"})
    page.get_by_label("Give secrets to the build").check()
    click(page, "Deploy")
    expect(page.locator(".cause")).to_contain_text("exit code 7", timeout=RUN_MS)

    open_tab(page, "Settings")
    click(page, "Edit the build")
    fill(page, {"Build command": "", "Start command": "httpd -f -p $PORT"})
    click(page, "Save")
    expect(page.locator("header.page")).to_contain_text("is running", timeout=RUN_MS)
    assert site.get_app("both", "web")["env"] == {"API_TOKEN": "$(HIVEMIND_SECRET_API_TOKEN)", "PORT": "3000"}
    open_tab(page, "Variables")
    click(page, "Builds")
    page.get_by_label("Give it to builds").uncheck()
    click(page, "Save")
    expect(page.get_by_role("list", name="stack variables")).not_to_contain_text("build secret")
    assert site.ask("GET", "/stacks/both/settings")["build"] == {
        "install_command": 'test -n "$API_TOKEN"',
        "start_command": "httpd -f -p $PORT",
        "ignore_env_file": True,
    }


def test_a_compose_file_and_an_image_are_offered_a_url(site, page):
    open_tab(page, "Compose file")
    service = f"{{image: {BUSYBOX_IMAGE}, command: httpd -f -p 8000, expose: [8000], stop_signal: SIGKILL}}"
    fill(page, {"Stack": "pasted", "File": f"services:\n  front: {service}"})
    click(page, "Show the plan")
    expect(page.get_by_label("Domain", exact=True)).to_have_value("pasted.apps.test")
    click(page, "Deploy")
    page.wait_for_url("**/stacks/pasted")
    assert list_domains(site, "pasted") == [("front", "pasted.apps.test")]

    load(page, f"{site.cluster.node(1).url}/new/image")
    fill(page, {"Image": BUSYBOX_IMAGE, "Variables": "A=1", "Data directory": "/data"})
    expect(page.get_by_label("Domain", exact=True)).to_have_value("busybox.apps.test")
    fill(page, {"Name": "pasted"})
    click(page, "Deploy")
    expect(page.get_by_role("alert")).to_contain_text("already exists")
    fill(page, {"Name": "single"})
    click(page, "Deploy")
    page.wait_for_url("**/stacks/single")
    assert (site.get_app("single", "web")["env"], site.list_volumes("single")) == ({"A": "1"}, {"data"})
    assert list_domains(site, "single") == [("web", "single.apps.test")]
