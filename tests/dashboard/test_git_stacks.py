"""Tests a git stack in the dashboard, with a real engine."""

from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.dashboard.conftest import MARKUP
from tests.support.browser import list_accessibility_violations, load, logged_in, open_tab
from tests.support.cluster import Cluster
from tests.support.git_server import GitServer
from tests.support.images import BUSYBOX_IMAGE

pytestmark = [pytest.mark.browser, pytest.mark.docker, pytest.mark.soak]

COMPOSE = f"""services:
  web:
    image: {BUSYBOX_IMAGE}
    command: [sh, -c, "trap 'exit 0' TERM; sleep 600 & wait"]
    environment: [TITLE]
"""
RUN_MS = 120_000


def confirm(page: Page, button: str, fields: dict[str, str] | None = None, by: str = "") -> None:
    page.get_by_role("button", name=button, exact=True).first.click()
    dialog = page.get_by_role("dialog")
    if fields and dialog.get_by_text("More settings").count():
        dialog.get_by_text("More settings").click()
    for label, text in (fields or {}).items():
        dialog.get_by_label(label, exact=True).fill(text)
    dialog.get_by_role("button", name=by or button, exact=True).click()


def test_a_git_stack_fails_syncs_drifts_and_rolls_back(
    browser: Browser, docker_host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = ("--allowed-targets", "127.0.0.0/8")
    with GitServer(tmp_path) as git:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        git.push("Break it", {"deploy/compose.yaml": "services: {web: {build: .}}"})
        with (
            Cluster(
                nodes=1, data_dir=tmp_path / "nodes", runtime="docker", docker_host=docker_host, options=options
            ) as cluster,
            cluster.client(1) as client,
            logged_in(browser, cluster) as context,
        ):
            page = context.new_page()
            load(page, f"{cluster.node(1).url}/new")
            header = page.locator("header.page")
            page.get_by_label("Repository URL").fill(git.url)
            page.get_by_role("button", name="Continue").click()
            page.get_by_label("Name", exact=True).fill("blog")
            page.get_by_label("Folder", exact=True).fill("deploy")
            page.get_by_role("button", name="Continue").click()
            page.get_by_label("Variables", exact=True).fill("TITLE=Notes")
            page.get_by_role("button", name="Deploy", exact=True).click()
            expect(header).to_contain_text("The build failed", timeout=RUN_MS)
            page.get_by_role("link", name="View the log").click()
            expect(page.locator(".logs")).to_contain_text("Dockerfile")
            open_tab(page, "Overview")

            first = git.push(MARKUP, {"deploy/compose.yaml": COMPOSE})
            confirm(page, "Deploy")
            expect(header).to_contain_text("Deploy 1 is running", timeout=RUN_MS)
            expect(page.locator(".rollout")).to_contain_text(f"{first[:10]} {MARKUP}")
            open_tab(page, "Deploys")
            expect(page.locator(".facts").first).to_contain_text(f"{first[:10]} {MARKUP}")
            client.post("/api/scale", json={"name": "blog/web", "replicas": 2}).raise_for_status()
            expect(page.get_by_role("table", name="drift")).to_contain_text("replicas")

            second = git.push("Scale it", {"deploy/compose.yaml": f"{COMPOSE}    scale: 1\n"})
            open_tab(page, "Settings")
            confirm(page, "Edit", {"Polling interval": "1h"}, by="Deploy")
            expect(page.locator(".rollout")).to_contain_text(f"commit {second[:10]} Scale it", timeout=RUN_MS)
            expect(page.locator(".rollout")).to_contain_text("Deploy succeeded", timeout=RUN_MS)
            open_tab(page, "Deploys")
            confirm(page, "Roll back to this deploy", by="Roll back")
            expect(header).to_contain_text("rolled back", timeout=RUN_MS)
            open_tab(page, "Deploys")
            expect(page.locator(".facts").first).to_contain_text(first[:10])
            assert client.get("/api/apps/web?namespace=blog").json()["data"]["env"] == {"TITLE": "Notes"}
            assert not list_accessibility_violations(page)

            open_tab(page, "Settings")
            confirm(page, "Detach")
            expect(page.get_by_role("row", name="blog")).not_to_contain_text(first[:10])
            assert client.get("/api/stacks/blog").json()["data"]["source"] is None
