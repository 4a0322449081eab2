"""Tests that no text is squeezed, cut off or covered, on any page with long names and long errors.

With HIVEMIND_TEST_SCREENSHOTS, pictures of all pages are written to that folder.
"""

import os
from pathlib import Path

import pytest
import yaml
from playwright.sync_api import expect

from tests.dashboard.test_pages import PAGES, TOO_WIDE, visit, wait_until_loaded
from tests.support.browser import load, logged_in, open_tab
from tests.support.cluster import Cluster
from tests.support.templates import make_coolify, replace_public_sources
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.browser, pytest.mark.haproxy]

STACK, APP, VOLUME = "customer-portal-production-europe", "storefront-rendering-service", "postgresql-primary-data-2026"
DOMAIN = "checkout.customer-portal.production.europe-west.example.test"
FILE = "a-configuration-file-with-a-rather-long-name.production.yaml"
MISSING = "/mnt/a-directory-with-a-long-name-that-does-not-exist/on-any-of-the-machines/nightly-backups"
LONG_LIST = 36
HERE = f"?namespace={STACK}"
STACK_TABS = ("", "deploys", "deploys/1", "variables", "domains", "data", "logs", "settings")
OWN_PAGES = [
    *(f"stacks/{STACK}/{tab}" for tab in STACK_TABS),
    f"stacks/{STACK}/services/{APP}",
    f"stacks/{STACK}/settings/edit/{APP}",
    *(f"apps/{APP}{tab}{HERE}" for tab in ("", "/requests", "/revisions", "/settings")),
    *(f"volumes/{VOLUME}{tab}{HERE}" for tab in ("", "/files")),
    f"apps/{APP}-that-crashes{HERE}",
    f"domains/{DOMAIN}",
    f"catalog/templates/team/{APP}",
    "catalog/sources",
]
MEASURE = """() => {
  const faults = new Set();
  const texts = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const text = texts.currentNode.data.trim(), parent = texts.currentNode.parentElement;
    if (!text || !parent.checkVisibility() || parent.closest(".unseen, option, textarea, .xterm, .uplot")) continue;
    // Long lists draw only the rows in sight, which must have one height, so they end long texts with an ellipsis.
    if (parent.closest(".scroll:not(.few) td")) continue;
    const range = document.createRange();
    range.selectNodeContents(texts.currentNode);
    const lines = [...range.getClientRects()].filter((line) => line.width > 0);
    const note = (what) => faults.add(`${what}: ${text.slice(0, 40)} (${parent.localName}.${parent.className})`);
    const count = new Set(lines.map((line) => Math.round(line.top))).size;
    // The editor's line numbers are one narrow column by design.
    if (count > 2 && text.length / count < 8 && !parent.closest(".gutter")) note("squeezed");
    let scrolls = false;
    for (let box = parent; box && !scrolls; box = box.parentElement) {
      const { overflowX, overflowY } = getComputedStyle(box), { left, right } = box.getBoundingClientRect();
      scrolls = [overflowX, overflowY].some((one) => ["auto", "scroll"].includes(one)) && !box.matches(".scroll, html");
      const sticksOut = lines.some((line) => line.right > right + 1 || line.left < left - 1);
      if (!scrolls && overflowX !== "visible" && sticksOut) note("cut off");
    }
    for (const line of scrolls ? [] : lines) {
      for (const x of [line.left + 2, line.right - 2]) {
        const top = document.elementFromPoint(x, line.top + line.height / 2);
        if (top && !top.contains(parent) && !parent.contains(top) && !parent.closest("kbd")) note("covered");
      }
    }
  }
  return [...faults];
}"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("layout")
    reason = "FATAL: password authentication failed for user customer_portal_production at db.internal:5432 " * 2
    route = {"routes": [f"http://{DOMAIN}=80"]}
    services = {
        APP: {"image": "hivemind/whoami", "volumes": [f"{VOLUME}:/data"], "x-hivemind": route},
        f"{APP}-that-crashes": {
            "image": "busybox",
            "command": ["sh", "-c", f"echo {reason}; exit 3"],
            "restart": "always",
        },
    }
    (file := folder / "compose.yaml").write_text(yaml.safe_dump({"services": services, "volumes": {VOLUME: {}}}))
    with Cluster(nodes=1, data_dir=folder / "nodes") as made, made.client(1) as client:
        replace_public_sources(made, "team", make_coolify(APP))
        done = made.cli(1, "stack", "deploy", "-c", str(file), STACK, "--detach")
        assert done.returncode == 0, done.stderr

        def read(path):
            answer = client.get(f"/api{path}")
            assert answer.is_success, answer.text
            return answer.json()["data"]

        wait_until(lambda: read(f"/domains/{DOMAIN}")["status"] == "online", 120, lambda: str(read(f"/stacks/{STACK}")))
        client.put(f"/api/volumes/{VOLUME}/file{HERE}&path={FILE}", content="one\r\n").raise_for_status()
        schedule = {
            "name": VOLUME,
            "volume": VOLUME,
            "schedule": "@daily",
            "target": {"type": "directory", "path": MISSING},
        }
        client.post(f"/api/backup-schedules{HERE}", json=schedule).raise_for_status()
        client.post(f"/api/backup-schedules/{VOLUME}/run{HERE}").raise_for_status()
        # A long list has a layout of its own, which the events of the crashing app reach only after a while.
        for _ in range(LONG_LIST // 2):
            client.post(f"/api/security/secrets/create{HERE}", json={"name": FILE, "value": "one"}).raise_for_status()
            client.delete(f"/api/security/secrets/{FILE}{HERE}").raise_for_status()
        wait_until(lambda: len(read("/alerts")["alerts"]) >= 2, 120, lambda: str(read("/alerts")))
        yield made


@pytest.fixture
def open_wide(cluster, browser):
    windows = []

    def open_wide(path="", width=1360):
        # High enough for whole pages, since only what is in the window can be seen to be covered.
        windows.append(logged_in(browser, cluster, viewport={"width": width, "height": 2400}))
        load(page := windows[-1].new_page(), f"{cluster.node(1).url}/{path}")
        wait_until_loaded(page)
        return page

    yield open_wide
    for window in windows:
        window.close()


def assert_readable(page, paths):
    width, problems = page.viewport_size["width"], []
    for path in paths:
        visit(page, path or "./")
        problems += [f"{path}: {fault}" for fault in (*page.evaluate(MEASURE), *page.evaluate(TOO_WIDE))]
        if folder := os.environ.get("HIVEMIND_TEST_SCREENSHOTS"):
            name = path.partition("?")[0].replace("/", "-") or "overview"
            height = page.locator("main > *").last.evaluate("(one) => one.getBoundingClientRect().bottom + 20")
            page.screenshot(
                path=Path(folder, f"{width}-{name}.png"),
                clip={"x": 0, "y": 0, "width": width, "height": max(height, 500)},
            )
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize("width", [pytest.param(1360, marks=pytest.mark.soak), 390])
def test_all_text_is_readable(open_wide, cluster, width):
    paths = (*(each for each in PAGES if "web" not in each), *OWN_PAGES, f"nodes/{cluster.node(1).name}")
    assert_readable(open_wide(width=width), paths)


@pytest.mark.soak
@pytest.mark.parametrize("state", ["empty", "healthy", "deploying", "failed"])
def test_each_tab_of_a_stack_is_readable_in_each_state(open_wide, cluster, state):
    path = f"/api/stacks/{state}"

    def deploy(status, **keys):
        web = {"image": "hivemind/whoami", "volumes": ["rows:/data"], "environment": {"TITLE": "${TITLE:-Shop}"}}
        web |= {"x-hivemind": {"routes": [f"http://{state}.example.test=80"]}} | keys
        file = yaml.safe_dump({"services": {"web": web}, "volumes": {"rows": {}}})
        read = client.post(f"{path}/compose", json={"file": file}).raise_for_status().json()["data"]
        body = {"compose": read["compose"], "source": read["source"], "atomic": True}
        client.put(path, json=body).raise_for_status()
        wait_until(lambda: client.get(path).json()["data"]["last_deploy"]["status"] == status, 120, status, poll_s=0.5)

    with cluster.client(1) as client:
        if state == "empty":
            source = {"repository_url": "https://git.invalid/ann/site", "stack_config": {}}
            client.post("/api/cicd/pipelines", json={"name": state, "namespace": state, **source}).raise_for_status()
        else:
            variables = {"TITLE": DOMAIN * 2, "STRIPE_KEY": {"value": "sk_live_1234", "secret": True}}
            client.patch(f"{path}/settings", json={"variables": variables}).raise_for_status()
            deploy("succeeded")
        if state == "deploying":
            deploy("applying", healthcheck={"test": ["CMD", "false"], "interval": "1s", "start_period": "1h"})
        if state == "failed":
            deploy("rolled_back", image="busybox", command=["sh", "-c", "echo cannot find module express; exit 3"])
        entry = [] if state == "empty" else [f"deploys/{1 if state == 'healthy' else 2}"]
        tabs = [*(tab for tab in STACK_TABS if "/" not in tab), *entry]
        for width in (1360, 390):
            assert_readable(open_wide(width=width), [f"stacks/{state}/{tab}" for tab in tabs])
        client.delete(path, params={"volumes": True, "secrets": True}).raise_for_status()


@pytest.mark.parametrize(
    ("style", "fault"),
    [
        ({"display": "block", "width": "12px", "overflowWrap": "anywhere"}, "squeezed"),
        ({"display": "block", "width": "40px", "overflow": "hidden", "whiteSpace": "nowrap"}, "cut off"),
        ({"position": "absolute", "inset": "0", "zIndex": "9"}, "covered"),
    ],
)
def test_the_readability_check_detects_each_fault(open_wide, style, fault):
    page = open_wide(f"domains/{DOMAIN}")
    page.get_by_role("heading", name=DOMAIN).evaluate("(one, style) => Object.assign(one.style, style)", style)
    assert any(each.startswith(fault) for each in page.evaluate(MEASURE))


def test_files_are_uploaded_edited_and_downloaded(open_wide, cluster):
    page = open_wide(f"volumes/{VOLUME}/files{HERE}")
    markup = {"name": "<img src=x>.html", "mimeType": "text/html", "buffer": b"<script>alert(1)</script>"}
    page.get_by_role("button", name="Upload").click()
    page.get_by_label("File", exact=True).set_input_files(markup)
    page.get_by_role("dialog").get_by_role("button", name="Upload").click()
    with page.expect_download() as download:
        page.get_by_role("row", name=markup["name"]).get_by_role("button", name="Download").click()
    assert Path(download.value.path()).read_bytes() == markup["buffer"]

    def edit(meanwhile=lambda: None):
        page.get_by_role("row", name=FILE).get_by_role("button", name="Edit").click()
        expect(page.get_by_label("Contents")).not_to_have_value("")
        meanwhile()
        page.get_by_label("Contents").fill("one\ntwo\n")
        page.get_by_role("button", name="Save").click()

    with cluster.client(1) as client:
        path = f"/api/volumes/{VOLUME}/file{HERE}&path={FILE}"
        edit()
        expect(page.get_by_text("the previous data is kept")).to_be_visible()
        expect(page.get_by_role("row", name=FILE)).to_contain_text("10 B")
        answer = client.get(path)
        assert (answer.content, answer.headers["x-content-type-options"]) == (b"one\r\ntwo\r\n", "nosniff")
        edit(lambda: client.put(path, content="of a colleague").raise_for_status())
        expect(page.get_by_role("dialog")).to_contain_text("has changed since it was read")
        assert client.get(path).text == "of a colleague"


def test_a_project_page_links_to_its_unprotected_data_its_schedule_and_its_maintenance(open_wide, cluster):
    page = open_wide()
    site = page.locator(".sites li").filter(has_text=STACK)
    expect(site).to_contain_text(DOMAIN)
    expect(site).to_contain_text("unprotected")
    site.get_by_role("link", name=STACK).click()
    open_tab(page, "Data")
    page.get_by_role("row", name=VOLUME).get_by_role("button", name="Edit").click()
    page.get_by_role("dialog").get_by_label("Schedule", exact=True).fill("@weekly")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_text("@weekly", exact=True)).to_be_visible()
    expect(page.get_by_role("listitem").filter(has_text=f"Volume {VOLUME}").first).to_contain_text(
        "all its data is lost"
    )
    expect(page.get_by_text("run at least three nodes")).to_have_count(1)
    expect(page.locator(".panel", has_text="What stops if a node fails").locator(".status.bad")).to_have_count(0)
    visit(page, f"domains/{DOMAIN}")
    page.get_by_role("button", name="Begin maintenance").click()
    page.get_by_role("dialog").get_by_role("button", name="Begin maintenance").click()
    page.get_by_role("button", name="End maintenance").click()
    expect(page.get_by_role("button", name="Begin maintenance")).to_be_visible()


def test_a_pasted_token_becomes_a_secret(open_wide, cluster):
    page, token = open_wide("alerts/receivers"), "https://hooks.test/services/T0/B0/X_y"
    page.get_by_role("button", name="New receiver").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name", exact=True).fill("chat")
    dialog.get_by_role("combobox").filter(has_text="Slack").select_option("slack")
    dialog.get_by_label("Webhook URL secret").fill(token)
    expect(dialog).to_contain_text("This is stored as the new secret")
    expect(dialog).not_to_contain_text(token)
    dialog.get_by_role("button", name="Create").click()
    expect(dialog).to_have_count(0)
    with cluster.client(1) as client:
        name = client.get("/api/alert-receivers/chat").json()["data"]["slack"]["secret"]
        assert name in [each["name"] for each in client.get("/api/security/secrets").json()["data"]["secrets"]]
