"""Chromium for tests of the dashboard, by Playwright."""

import json
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from playwright.sync_api import Browser, BrowserContext, Page, expect, sync_playwright
from playwright.sync_api import Error as PlaywrightError

from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

_PROGRAMS = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
"""The headless shell is Playwright's own default: the same engine, without the cost of the browser's user interface."""
_FLAGS = ("--disable-gpu", "--disable-background-networking", "--disable-component-update", "--disable-sync")
_AXE = Path(__file__).parents[1] / "dashboard/vendor/axe.js"
_TIMEOUT_MS = 30_000
expect.set_options(timeout=_TIMEOUT_MS)


def _program() -> str | None:
    """The setting HIVEMIND_TEST_CHROMIUM, or the first of the usual names on PATH."""
    return os.environ.get("HIVEMIND_TEST_CHROMIUM") or next(filter(None, map(shutil.which, _PROGRAMS)), None)


def why_no_browser() -> str | None:
    """The reason why tests marked `browser` cannot run here; None if they can."""
    return None if _program() else "no Chromium (scripts/test --full installs chromium where it can)"


@contextmanager
def chromium(*flags: str) -> Iterator[Browser]:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=_program(), args=[*_FLAGS, *flags])
        try:
            yield browser
        finally:
            browser.close()


def logged_in(
    browser: Browser, cluster: Cluster, *, node: int = 1, user: tuple[str, str] | None = None, **settings: Any
) -> BrowserContext:
    """A window with storage of its own, and the login of `user`: a name and a password. By default, it is the admin."""
    name, password = user or ("admin", cluster.admin_password)
    with cluster.client(node) as client:
        answer = client.post("/api/auth/login", json={"username": name, "password": password})
    token = answer.raise_for_status().json()["data"]["token"]
    stored: Any = {"origin": cluster.node(node).url, "localStorage": [{"name": "hivemind.token", "value": token}]}
    context = browser.new_context(
        storage_state={"origins": [stored]}, **{"viewport": {"width": 1440, "height": 900}, **settings}
    )
    context.set_default_timeout(_TIMEOUT_MS)
    return context


def load(page: Page, url: str) -> None:
    """Opens a page. Chromium gives up when a network interface appears, as other tests cause on the same machine."""

    def loaded() -> bool:
        page.goto(url)
        return True

    wait_until(loaded, 30, f"the page {url}", errors=(PlaywrightError,))


def open_tab(page: Page, name: str) -> None:
    page.get_by_role("navigation", name="Parts of this page").get_by_role("link", name=name, exact=True).click()


def open_from_menu(page: Page, name: str) -> None:
    """Follows a link in the menu, after unfolding its section if necessary."""
    link = page.get_by_role("navigation", name="Pages").get_by_role("link", name=name, exact=True, include_hidden=True)
    link.wait_for(state="attached")
    if not link.is_visible():
        link.locator("xpath=../summary").click()
    link.click()


def collect_page_errors(context: BrowserContext) -> list[str]:
    """The errors that pages of `context` report from now on, such as violations of the content security policy."""
    errors: list[str] = []
    context.on("console", lambda message: errors.append(message.text) if message.type == "error" else None)
    context.on("weberror", lambda error: errors.append(str(error.error)))
    return errors


def list_accessibility_violations(page: Page, *, without: str = "") -> list[str]:
    """What axe finds serious or critical on the page, with the elements. `without`: a part that is left out."""

    def looked() -> dict[str, Any]:
        # The page may have been loaded again: see `load`.
        if page.evaluate("typeof axe") == "undefined":
            # Not by a script element, which the policy of the page forbids.
            page.evaluate(_AXE.read_text())
        place = json.dumps({"exclude": [[without]]}) if without else "document"
        found = f"axe.run({place}, {{resultTypes: ['violations']}}).then((found) => JSON.stringify(found))"
        return dict(json.loads(page.evaluate(found)))

    found = wait_until(looked, 30, "axe", errors=(PlaywrightError,))
    return [
        f"{one['id']}: {one['help']}: {node['html'][:200]} {node.get('failureSummary', '')[:200]}"
        for one in found["violations"]
        if one["impact"] in ("serious", "critical")
        for node in one["nodes"]
    ]
