"""Tests every dashboard page in a browser, in a wide light layout and a narrow dark one."""

import re
from typing import Any

import pytest
from playwright.sync_api import Error as PlaywrightError
from playwright.sync_api import Page, expect

from hivemind.dashboard import load_static_files
from tests.dashboard.conftest import MARKUP
from tests.support.browser import list_accessibility_violations, open_from_menu
from tests.support.waiting import wait_until

pytestmark = pytest.mark.browser
LIST = load_static_files()["/pages.js"].body.decode()
PAGES = [
    *re.findall(r'\bpath: "([a-z-]*)"', LIST),
    *(f"apps/web{tab}" for tab in ("", "/logs", "/terminal", "/revisions", "/settings")),
    "deploy/compose",
    "new",
    "new/image",
    "deploy?app=web",
    *(f"network/{tab}" for tab in ("ports", "addresses", "policies", "overlay", "services/web")),
    *(f"users/{tab}" for tab in ("groups", "roles", "keys", "providers")),
    *("alerts/silences", "alerts/receivers", "events/audit", "images/nodes", "machines/pools", "machines/providers"),
]


TOO_WIDE = """() => [document.documentElement, ...document.querySelectorAll(".scroll")]
  .filter((one) => one.scrollWidth > one.clientWidth)
  .map((one) => `${one.className || "the page"} is ${one.scrollWidth - one.clientWidth} px too wide`)"""


def visit(page: Page, path: str) -> None:
    """Follows a link, as users do, which is faster than loading the document again."""

    def followed() -> bool:
        page.evaluate(
            """(path) => {
              const link = document.body.appendChild(document.createElement("a"));
              link.href = path;
              link.click();
              link.remove();
              return new Promise((shown) => requestAnimationFrame(() => requestAnimationFrame(shown)));
            }""",
            path,
        )
        return True

    # The page may load itself again: see `load`.
    wait_until(followed, 30, f"the page {path}", errors=(PlaywrightError,))
    wait_until_loaded(page)


def wait_until_loaded(page: Page) -> None:
    """Waits until the page has its data."""
    expect(page.locator("main .loading")).to_have_count(0)


# CI has narrow pages in test_layout.py.
@pytest.mark.parametrize(("width", "theme"), [(1440, "light"), pytest.param(390, "dark", marks=pytest.mark.soak)])
def test_every_page_fits_the_window_and_has_no_serious_accessibility_fault(
    open_page: Any, cluster: Any, width: int, theme: str
) -> None:
    page = open_page(viewport={"width": width, "height": 844}, color_scheme=theme)
    wait_until_loaded(page)
    problems = []
    for path in (*PAGES, f"nodes/{cluster.node(1).name}"):
        visit(page, path or "./")
        # The navigation is the same on all pages.
        problems += [
            f"{path}: {fault}" for fault in list_accessibility_violations(page, without="#side" if path else "")
        ]
        problems += [f"{path}: {element}" for element in page.evaluate(TOO_WIDE)]
    assert not problems, "\n".join(problems)


def test_the_menu_has_five_pages_and_collapses_the_others(open_page: Any) -> None:
    page = open_page()
    links = page.get_by_role("navigation", name="Pages").get_by_role("link")
    expect(links).to_have_text(
        [re.compile(f"^{name}") for name in ("Stacks", "Nodes", "Backups", "Alerts", "Settings")]
    )
    open_from_menu(page, "Volumes")
    expect(page.get_by_role("heading", name="Volumes")).to_be_visible()


def test_user_supplied_text_is_escaped(open_page: Any) -> None:
    page = open_page("apps/web/settings")
    page.get_by_role("button", name="Show values").click()
    expect(page.get_by_text(MARKUP)).to_be_visible()
    visit(page, "apps/crash/logs")
    expect(page.get_by_text(MARKUP).first).to_be_visible()
    expect(page.locator("main img")).to_have_count(0)


def test_a_user_of_one_namespace_has_working_pages(open_page: Any, cluster: Any) -> None:
    with cluster.client(1) as client:
        granted = [{"verb": "*", "resource": "*", "scope": "namespace/shop"}]
        client.post("/api/roles", json={"name": "shopkeeper", "permissions": granted}).raise_for_status()
        nina = {"username": "nina", "password": "nina-password", "role": "shopkeeper"}
        client.post("/api/users", json=nina).raise_for_status()
        app = {"name": "till", "namespace": "shop", "image": "hivemind/whoami"}
        client.post("/api/deploy", json=app).raise_for_status()
    page = open_page(user=("nina", "nina-password"))
    expect(page.get_by_text("1 of 1 running")).to_be_visible()
    navigation = page.get_by_role("navigation", name="Pages")
    expect(navigation.get_by_role("link", name="Nodes", include_hidden=True)).to_have_count(0)
    open_from_menu(page, "Services")
    expect(page.get_by_role("link", name="till")).to_be_visible()
    expect(page.get_by_role("link", name="web")).to_have_count(0)
    page.get_by_role("link", name="till").click()
    expect(page.get_by_role("button", name="Scale")).to_be_visible()
    names = [link.get_attribute("href") for link in navigation.get_by_role("link", include_hidden=True).all()]
    for path in names:
        visit(page, str(path))
        expect(page.locator("main .problem")).to_have_count(0)
    visit(page, "nodes")
    expect(page.get_by_text("You do not have access to nodes.")).to_be_visible()


def test_rows_can_be_found_and_dialogs_closed_by_keyboard(open_page: Any) -> None:
    page = open_page("apps")
    expect(page.get_by_role("link", name="web")).to_be_visible()
    page.keyboard.press("/")
    page.keyboard.type("cra")
    expect(page.get_by_role("link", name="web")).to_have_count(0)
    page.get_by_role("link", name="crash").press("Enter")
    expect(page.get_by_text("exited with code 3").first).to_be_visible()
    page.get_by_role("button", name="Restart", exact=True).press("Enter")
    expect(page.get_by_role("dialog")).to_be_visible()
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(0)
    page.keyboard.press("Control+k")
    page.keyboard.type("we")
    expect(page.get_by_role("option", selected=True)).to_contain_text("web")
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", name="web")).to_be_visible()


@pytest.mark.parametrize(
    ("opens", "dialog"),
    [
        ('dispatchEvent(new KeyboardEvent("keydown", {key: "k", ctrlKey: true}))', "Go to"),
        ('[...document.querySelectorAll("button")].find((one) => one.textContent === "Scale").click()', "Scale web"),
    ],
    ids=["finder", "action"],
)
def test_an_open_dialog_receives_the_next_keypress(open_page: Any, opens: str, dialog: str) -> None:
    """Also if the browser is too busy to draw the dialog before somebody types."""
    page = open_page("apps/web")
    expect(page.get_by_role("button", name="Scale")).to_be_visible()
    in_focus = "document.activeElement.closest('dialog')?.getAttribute('aria-label')"
    assert page.evaluate(f"async () => {{ {opens}; await null; return {in_focus}; }}") == dialog
