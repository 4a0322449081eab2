"""Tests the main user actions in the dashboard, from the login to the failure of the node that serves it."""

from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.dashboard.conftest import MARKUP
from tests.support.browser import list_accessibility_violations, load, logged_in, open_tab
from tests.support.cluster import Cluster
from tests.support.images import BUSYBOX_IMAGE
from tests.support.registry import Registry
from tests.support.waiting import wait_until

pytestmark = pytest.mark.browser


def stop_and_start(page: Page) -> None:
    page.get_by_role("button", name="Stop", exact=True).click()
    page.get_by_role("dialog").get_by_role("button", name="Stop").click()
    expect(page.locator("header.page .status")).to_have_text("stopped")
    page.get_by_role("button", name="Start", exact=True).click()
    expect(page.locator("header.page .status")).to_have_text("running")


def test_a_login_is_shared_by_all_tabs(open_page: Any, cluster: Any) -> None:
    page = open_page("apps", alone=True)
    other = page.context.new_page()
    load(other, page.url)
    expect(other.get_by_role("heading", name="Services")).to_be_visible()
    page.get_by_role("button", name="Log out").click()
    for tab in (page, other):
        expect(tab.get_by_label("Password")).to_be_visible()
    page.get_by_label("User name").fill("admin")
    page.get_by_label("Password").fill("wrong")
    page.get_by_label("Password").press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("the user name or the password is wrong")
    page.get_by_label("Password").fill(cluster.admin_password)
    page.get_by_role("button", name="Log in").click()
    for tab in (page, other):
        expect(tab.get_by_role("heading", name="Services")).to_be_visible()


def test_an_app_is_deployed_changed_and_deleted(open_page: Any, cluster: Any) -> None:
    page = open_page("apps")
    page.get_by_role("link", name="Deploy").last.click()
    for label, text in {"Name": "shop", "Image": "hivemind/whoami", "Environment": "COLOUR=red", "Ports": "80"}.items():
        page.get_by_label(label, exact=True).fill(text)
    page.get_by_role("button", name="Show the plan").click()
    expect(page.get_by_text("1 of 1 replicas would be placed")).to_be_visible()
    page.get_by_role("button", name="Deploy", exact=True).click()
    expect(page.get_by_role("heading", name="shop")).to_be_visible()
    expect(page.locator("header .status")).to_have_text("running")

    tabs = page.get_by_role("navigation", name="Parts of this page")
    page.get_by_role("button", name="Scale").click()
    page.get_by_role("spinbutton", name="Replicas").fill("2")
    expect(page.get_by_role("dialog")).to_contain_text("hivemind app scale shop 2")
    page.get_by_role("dialog").get_by_role("button", name="Scale").click()
    expect(page.get_by_role("row", name="shop-2").get_by_text("no check")).to_be_visible()

    stop_and_start(page)
    expect(page.get_by_role("img", name="Running replicas: 2 of 2")).to_be_visible()

    page.get_by_role("button", name="Restart", exact=True).click()
    page.get_by_role("dialog").get_by_role("button", name="Restart").click()
    expect(page.get_by_text("Restarting shop")).to_be_visible()

    page.get_by_role("link", name="Edit").click()
    expect(page.get_by_label("Replicas")).to_have_value("2")
    page.get_by_label("Environment").fill("COLOUR=blue")
    page.get_by_role("button", name="Show the plan").click()
    expect(page.get_by_text("- env.COLOUR")).to_be_visible()
    expect(page.get_by_role("button", name="Update")).to_be_in_viewport()
    page.get_by_role("button", name="Update").click()
    expect(page.get_by_role("heading", name="Rollout")).to_be_visible()
    expect(page.get_by_role("heading", name="Rollout")).to_have_count(0)

    tabs.get_by_role("link", name="Logs").click()
    expect(page.get_by_role("log")).to_contain_text("listening on")
    page.get_by_label("Search the logs").fill("nothing like this")
    expect(page.get_by_role("log")).not_to_contain_text("listening on")

    tabs.get_by_role("link", name="Terminal").click()
    terminal = page.frame_locator("iframe")
    expect(terminal.locator(".xterm-rows")).to_contain_text("#")
    page.frames[-1].locator(".xterm-helper-textarea").type("echo $((6 * 7))$COLOUR\n")
    expect(terminal.locator(".xterm-rows")).to_contain_text("42blue")

    tabs.get_by_role("link", name="Settings").click()
    expect(page.get_by_text("COLOUR")).to_be_visible()
    expect(page.get_by_text("blue")).to_have_count(0)

    tabs.get_by_role("link", name="Revisions").click()
    expect(page.get_by_text("+ env.COLOUR: blue")).to_be_visible()
    page.get_by_role("button", name="Roll back").click()
    page.get_by_role("dialog").get_by_role("button", name="Roll back").click()
    expect(page.get_by_role("heading", name="Rollout")).to_be_visible()
    tabs.get_by_role("link", name="Revisions").click()
    expect(page.get_by_role("heading", name="Revision 3")).to_be_visible()

    page.get_by_role("button", name="Delete").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(page.get_by_role("heading", name="Services")).to_be_visible()
    expect(page.get_by_role("link", name="shop")).to_have_count(0)


def test_a_compose_file_is_planned_deployed_and_deleted(open_page: Any, cluster: Any) -> None:
    page = open_page("deploy/compose")
    page.get_by_role("textbox", name="Stack").fill("blog")
    file = page.get_by_label("File", exact=True)
    file.fill("services:\n  web: {image: hivemind/whoami}\n  bad: {volumes: ['./x.conf:/x.conf'], image: x}\n")
    page.get_by_role("button", name="Show the plan").click()
    expect(page.get_by_role("alert")).to_contain_text("services.bad.volumes[0]")
    page.get_by_role("button", name="Go to line 3").click()
    assert file.evaluate("(area) => area.value.slice(area.selectionStart, area.selectionEnd)").startswith("  bad:")
    file.fill("")
    file.press_sequentially("services:\nweb: {image: hivemind/whoami}")
    expect(file).to_have_value("services:\n  web: {image: hivemind/whoami}")
    page.get_by_role("button", name="Show the plan").click()
    expect(page.get_by_text("web service")).to_be_visible()
    page.get_by_role("button", name="Deploy", exact=True).click()
    expect(page.get_by_role("list", name="services").get_by_text("running")).to_be_visible()

    open_tab(page, "Settings")
    expect(file).to_have_value("services:\n  web: {image: hivemind/whoami}")
    file.fill("services:\n  web: {image: hivemind/whoami, environment: {COLOUR: '${COLOUR:-red}'}}\n")
    page.get_by_role("button", name="Show the plan").click()
    expect(page.locator(".plan")).to_contain_text("update")
    expect(page.locator(".plan ins")).to_contain_text("+ env.COLOUR: red")
    page.get_by_role("button", name="Deploy", exact=True).click()

    def is_deployed() -> bool:
        with cluster.client(1) as client:
            last = client.get("/api/stacks/blog").raise_for_status().json()["data"]["last_deploy"]
        return (last["number"], last["status"]) == (2, "succeeded")

    # Until the page has reloaded the stack, it shows the success of the first deploy.
    wait_until(is_deployed, 60, "the second deploy", poll_s=0.2)
    expect(page.locator(".rollout")).to_contain_text("Deploy succeeded")
    open_tab(page, "Settings")
    stop_and_start(page)

    page.get_by_role("button", name="Delete").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(page.get_by_text("No stacks yet.")).to_be_visible()


def test_a_failed_deploy_of_a_stack_is_shown_until_it_is_rolled_back(open_page: Any, cluster: Any) -> None:
    good = "services:\n  db: {image: busybox, command: [sleep, '600'], volumes: ['rows:/rows']}\n"
    good += "  api: {image: busybox, command: [sleep, '601']}\nvolumes: {rows: {}}\n"
    bad = good.replace("[sleep, '601']", f"[sh, -c, \"echo '{MARKUP}'; exit 3\"]")
    page = open_page("deploy/compose")
    file, result = page.get_by_label("File", exact=True), page.locator(".rollout")

    def deploy(text: str) -> None:
        file.fill(text)
        page.get_by_role("button", name="Show the plan").click()
        page.get_by_role("button", name="Deploy", exact=True).click()

    page.get_by_role("textbox", name="Stack").fill("wiki")
    deploy(good)
    expect(result).to_contain_text("Deploy succeeded")
    with cluster.client(1) as client:
        job = {"name": "dump", "namespace": "wiki", "image": "busybox", "schedule": "@yearly"}
        client.post("/api/jobs", json=job).raise_for_status()
    open_tab(page, "Data")
    expect(page.get_by_role("table", name="volumes").get_by_role("link").first).to_have_text("rows")
    open_tab(page, "Overview")
    services = page.get_by_role("list", name="services").get_by_role("link")
    expect(services).to_contain_text(["api", "Uses rows", "dump"])

    services.first.click()
    page.wait_for_url("**/stacks/wiki/services/api")
    expect(page.get_by_role("heading", level=1)).to_have_text("wiki")
    assert not list_accessibility_violations(page)
    page.get_by_role("button", name="Delete").click()
    expect(page.get_by_role("note")).to_contain_text("next deploy creates it again")
    page.get_by_role("link", name="its files").click()
    deploy(bad)
    expect(result).to_contain_text("Deploy failed")
    load(page, page.url)
    for text in ("Deploy failed", "exited with code 3", MARKUP, "Rolled back to the previous deploy", "Next step"):
        expect(result).to_contain_text(text)
    steps = result.get_by_role("list", name="Next steps")
    expect(steps.get_by_role("listitem")).to_contain_text(["Correct the code", "If a variable is missing"])
    expect(steps.get_by_role("link")).to_have_text(["View logs"])
    expect(steps.get_by_role("button")).to_have_text(["Set a variable"])
    expect(page.locator("header.page")).to_contain_text("deploy failed")
    shown = page.get_by_role("main").inner_text()
    assert (shown.count("exited with code 3"), shown.count(MARKUP), shown.count("hivemind ")) == (1, 1, 0)
    assert not list_accessibility_violations(page)

    open_tab(page, "Settings")
    expect(page.get_by_role("note")).to_contain_text("Deploy #2 was rolled back, and the previous file was restored")
    expect(file).to_have_value(good)
    deploy(good)
    expect(result).to_contain_text("Deploy succeeded")
    expect(page.locator("header.page")).not_to_contain_text("deploy failed")
    with cluster.client(1) as client:
        client.delete("/api/jobs/dump?namespace=wiki").raise_for_status()
        client.delete("/api/stacks/wiki?volumes=true").raise_for_status()


@pytest.mark.soak
@pytest.mark.docker
def test_a_failed_deploy_names_the_missing_image(browser: Browser, docker_host: str, tmp_path: Path) -> None:
    with (
        Registry() as registry,
        Cluster(nodes=1, data_dir=tmp_path, runtime="docker", docker_host=docker_host) as cluster,
        logged_in(browser, cluster) as context,
    ):
        page = context.new_page()
        load(page, f"{cluster.node(1).url}/deploy/compose")
        page.get_by_role("textbox", name="Stack").fill("shop")
        result = page.locator(".rollout")

        def plan(image: str) -> None:
            service = f"{{image: '{image}', command: [sleep, '600'], stop_grace_period: 0s}}"
            page.get_by_label("File", exact=True).fill(f"services:\n  cache: {service}\n")
            page.get_by_role("button", name="Show the plan").click()

        plan(BUSYBOX_IMAGE)
        page.get_by_role("button", name="Deploy", exact=True).click()
        expect(result).to_contain_text("Deploy succeeded")
        open_tab(page, "Settings")
        plan(f"{registry.host}/redsi:1")
        expect(page.locator(".plan")).to_contain_text("image not found")
        expect(page.locator(".plan del").first).to_contain_text(f"- image: {BUSYBOX_IMAGE}")
        page.get_by_role("button", name="Deploy", exact=True).click()
        for text in ("Deploy failed", "Rolled back to the previous deploy", "Correct the image of cache"):
            expect(result).to_contain_text(text)


def test_a_node_is_drained_and_another_one_can_join(open_page: Any, cluster: Any) -> None:
    name = cluster.node(2).name
    page = open_page("nodes")
    page.get_by_role("button", name="Add a node").click()
    expect(page.get_by_role("dialog")).to_contain_text("/install | sh -s -- --token hm1.")
    page.keyboard.press("Escape")
    page.get_by_role("link", name=name).click()
    page.get_by_role("button", name="Drain").click()
    page.get_by_role("dialog").get_by_role("button", name="Drain").click()
    expect(page.get_by_text("The node is drained")).to_be_visible()
    page.get_by_role("button", name="Activate").click()
    expect(page.locator("header .status")).to_have_text("ready")


def test_the_page_keeps_working_when_its_node_dies(open_page: Any, cluster: Any) -> None:
    with cluster.client(1) as client:
        replicas = client.get("/api/apps/web").json()["data"]["containers"]
    other = next(one["id"] for one in replicas if one["node_id"] != cluster.node(3).name)
    terminal = open_page(f"apps/web/terminal?replica={other}", node=3)
    screen = terminal.frame_locator("iframe").locator(".xterm-rows")
    expect(screen).to_contain_text("#")
    page = open_page("deploy", node=3)
    page.get_by_label("Name", exact=True).fill("survivor")
    page.get_by_label("Image", exact=True).fill("hivemind/whoami")
    cluster.node(3).kill9()
    try:
        page.get_by_role("button", name="Show the plan").click()
        expect(page.get_by_text("1 of 1 replicas would be placed")).to_be_visible()
        expect(page.get_by_text(f"Connected to {cluster.node(3).name}")).to_have_count(0)
        expect(page.get_by_label("Name", exact=True)).to_have_value("survivor")
        page.get_by_role("button", name="Deploy", exact=True).click()
        expect(page.locator("header .status")).to_have_text("running")
        terminal.get_by_role("button", name="Connect again").click()
        expect(screen).to_contain_text("#")
    finally:
        cluster.node(3).start()
        cluster.wait_ready([1, 2, 3])


def test_the_page_switches_from_a_leaderless_node_to_one_with_a_leader(open_page: Any, cluster: Any) -> None:
    def cut_off(socket: Any) -> None:
        socket.connect_to_server().on_message(lambda text: socket.send(text.replace('"stale":false', '"stale":true')))

    def prepare(page: Any) -> None:
        page.route_web_socket(lambda url: f"//{cluster.node(3).address}:" in url, cut_off)
        page.route("**/api/health", lambda route: route.abort())

    page = open_page("apps", node=3, alone=True, prepare=prepare)
    expect(page.locator(".connection.lost")).to_contain_text(f"{cluster.node(3).name} has no leader")
    expect(page.get_by_role("link", name="web", exact=True)).to_be_visible()
    page.unroute("**/api/health")
    expect(page.locator(".connection")).to_contain_text("Connected to")
    expect(page.locator(".connection")).not_to_contain_text(cluster.node(3).name)
