"""The dashboard with 1,000 apps and 5,000 containers."""

from __future__ import annotations

import json
from typing import Any

import pytest
from playwright.sync_api import Page, expect

APPS, REPLICAS = 1000, 5
MOST_MS = 100
"""CPU time of the longest step of the page's thread, in which it answers neither clicks nor scrolling."""
_CATEGORIES = ["toplevel", "disabled-by-default-devtools.timeline"]

pytestmark = [pytest.mark.browser, pytest.mark.soak]


def longest_ms(page: Page, work: Any) -> float:
    """The CPU time of the longest task of the page's main thread during `work`, without those of Playwright."""
    browser = page.context.browser
    assert browser is not None
    browser.start_tracing(page=page, categories=_CATEGORIES)
    work()
    events = json.loads(browser.stop_tracing())["traceEvents"]
    main = {
        (e["pid"], e["tid"]) for e in events if e["name"] == "thread_name" and e["args"]["name"] == "CrRendererMain"
    }
    steps = [e for e in events if "tdur" in e and (e["pid"], e["tid"]) in main]
    commands = [e["ts"] for e in steps if "blink.mojom.DevToolsSession" in str(e["args"])]
    tasks = [
        e["tdur"]
        for e in steps
        if e["name"].endswith("RunTask") and not any(e["ts"] <= begin <= e["ts"] + e["dur"] for begin in commands)
    ]
    return float(max(tasks)) / 1000


def test_no_step_blocks_the_page(open_page: Any, cluster: Any, figure: Any) -> None:
    # No node has the label, so that the containers need no machine.
    body = {"image": "hivemind/whoami", "replicas": REPLICAS, "node_affinity": "nowhere=true"}
    with cluster.client(1, timeout_s=60) as client:
        for start in range(0, APPS, 50):
            apps = [
                {"method": "POST", "path": "/deploy", "body": {"name": f"app-{n}", **body}}
                for n in range(start, start + 50)
            ]
            answer = client.post("/api/batch", json={"operations": apps, "atomic": True})
            answer.raise_for_status()
        assert client.get("/api/containers?limit=1").json()["data"]["total"] > APPS * REPLICAS
    page = open_page("secrets")
    expect(page.get_by_role("heading", level=1)).to_be_visible()
    navigation = page.get_by_role("navigation", name="Pages")
    search = page.get_by_label("Search apps")

    def open_list() -> None:
        navigation.get_by_role("link", name="Apps").click()
        expect(page.get_by_text("1,002 apps")).to_be_visible()

    def find() -> None:
        search.press_sequentially("app-99")
        expect(page.get_by_role("link", name="app-999")).to_be_visible()
        search.fill("")

    def sort() -> None:
        page.get_by_role("button", name="Updated").click()
        page.get_by_role("button", name="App", exact=True).click()

    def scroll() -> None:
        for _ in range(30):
            page.mouse.wheel(0, 2000)
            page.wait_for_timeout(30)

    def change() -> None:
        with cluster.client(2) as client:
            client.post("/api/scale", json={"name": "app-5", "replicas": 4}).raise_for_status()
        page.wait_for_timeout(3000)

    def overview() -> None:
        navigation.get_by_role("link", name="Overview").click()
        expect(page.get_by_text("of 1,002 running")).to_be_visible()

    def older_events() -> None:
        navigation.get_by_text("More", exact=True).click()
        navigation.get_by_role("link", name="Events").click()
        expect(page.get_by_text("1,000 events")).to_be_visible()
        page.get_by_role("button", name="Load older entries").click()
        expect(page.get_by_text("2,000 events")).to_be_visible()

    steps = {
        step.__name__: round(longest_ms(page, step), 1)
        for step in (open_list, find, sort, scroll, change, overview, older_events)
    }
    figure(f"dashboard with {APPS} apps, longest step in ms of CPU: {steps}")
    assert max(steps.values()) < MOST_MS, steps
