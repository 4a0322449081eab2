"""Tests the dashboard's responsiveness with 1,000 apps and 5,000 containers, compared with a tenth of that."""

import json
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from tests.support.browser import open_from_menu

FEW, MANY, REPLICAS = 100, 1000, 5
ROUNDS = 3
MOST_GROWTH = 2
"""Of the longest step of the page's thread, in which it answers neither clicks nor scrolling."""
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


def deploy_apps(cluster: Any, numbers: range) -> None:
    # No node has the label, so that the containers need no machine.
    body = {"image": "hivemind/whoami", "replicas": REPLICAS, "node_affinity": "nowhere=true"}
    with cluster.client(1, timeout_s=60) as client:
        for start in numbers[::50]:
            apps = [
                {"method": "POST", "path": "/deploy", "body": {"name": f"app-{n}", **body}}
                for n in range(start, start + 50)
            ]
            client.post("/api/batch", json={"operations": apps, "atomic": True}).raise_for_status()
        assert client.get("/api/containers?limit=1").json()["data"]["total"] > numbers.stop * REPLICAS


def measure_steps(open_page: Any, cluster: Any, apps: int, turn: int) -> dict[str, float]:
    """Returns the longest step of each action in a new page, in ms of CPU."""
    page = open_page("secrets")
    expect(page.get_by_role("heading", level=1)).to_be_visible()
    search = page.get_by_label("Search services")

    def open_list() -> None:
        open_from_menu(page, "Services")
        expect(page.get_by_text(f"{apps + 2:,} services")).to_be_visible()

    def find() -> None:
        search.press_sequentially("app-99")
        expect(page.get_by_role("link", name=f"app-{apps - 1}")).to_be_visible()
        search.fill("")

    def sort() -> None:
        page.get_by_role("button", name="Updated").click()
        page.get_by_role("button", name="Service", exact=True).click()

    def scroll() -> None:
        for _ in range(30):
            page.mouse.wheel(0, 2000)
            page.wait_for_timeout(30)

    def change() -> None:
        with cluster.client(2) as client:
            client.post("/api/scale", json={"name": "app-5", "replicas": REPLICAS + 1 + turn}).raise_for_status()
        page.wait_for_timeout(3000)

    def overview() -> None:
        open_from_menu(page, "Overview")
        expect(page.get_by_text(f"of {apps + 2:,} running")).to_be_visible()

    def older_events() -> None:
        open_from_menu(page, "Events")
        expect(page.get_by_text("1,000 events")).to_be_visible()
        page.get_by_role("button", name="Load older entries").click()
        expect(page.get_by_text("2,000 events")).to_be_visible()

    actions = [open_list, find, sort, scroll, change, overview, *([older_events] if apps == MANY else [])]
    steps = {action.__name__: round(longest_ms(page, action), 1) for action in actions}
    page.close()
    return steps


def test_no_action_blocks_the_page_for_long(open_page: Any, cluster: Any, figure: Any) -> None:
    longest = {}
    for numbers in (range(FEW), range(FEW, MANY)):
        deploy_apps(cluster, numbers)
        rounds = [measure_steps(open_page, cluster, numbers.stop, turn) for turn in range(ROUNDS)]
        # A slow step of the page comes in each round, and a pause of the machine does not.
        steps = {action: min(each[action] for each in rounds) for action in rounds[0]}
        figure(f"dashboard with {numbers.stop} apps, longest step in ms of CPU: {steps}")
        longest[numbers.stop] = max(steps.values())
    assert longest[MANY] < MOST_GROWTH * longest[FEW]
