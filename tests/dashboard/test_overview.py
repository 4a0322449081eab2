"""Tests that a stack's Overview shows its traffic, usage, data protection and logs, and a readable picture."""

import random
import re

import pytest
from playwright.sync_api import expect

from tests.dashboard.busy_site import FAILING_PATH, deploy, make_shop, request_page, visit_sites, wait_for_site
from tests.dashboard.test_layout import MEASURE
from tests.dashboard.test_pages import TOO_WIDE, wait_until_loaded
from tests.dashboard.test_specs import load_modules
from tests.support.browser import list_accessibility_violations, open_tab
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.browser, pytest.mark.haproxy]

DOMAIN = "shop.example.test"
SAMPLED_MS = 120_000
CROSSED_BOXES = """() => {
  const boxes = [...document.querySelectorAll(".topology li[data-id]")];
  return [...document.querySelectorAll(".topology path")].flatMap((path) => {
    const points = Array.from({ length: path.getTotalLength() }, (_, at) => path.getPointAtLength(at));
    return boxes
      .filter(({ offsetLeft: left, offsetTop: top, offsetWidth: width, offsetHeight: height }) =>
        points.some(({ x, y }) => x > left + 1 && x < left + width - 1 && y > top && y < top + height))
      .map((box) => box.dataset.id);
  });
}"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(nodes=1, data_dir=tmp_path_factory.mktemp("overview")) as made:
        deploy(made, "shop", make_shop(DOMAIN, 4))
        wait_for_site(made, DOMAIN)
        with visit_sites(made, [DOMAIN], per_s=1):
            yield made


def assert_readable(page):
    assert not [
        *list_accessibility_violations(page),
        *page.evaluate(MEASURE),
        *page.evaluate(TOO_WIDE),
        *page.evaluate(CROSSED_BOXES),
    ]


def test_one_screen_shows_the_health_of_the_site(open_page, cluster):
    assert request_page(cluster, DOMAIN, FAILING_PATH) == 500
    page = open_page("stacks/shop", viewport={"width": 1366, "height": 768})
    requests = page.get_by_role("img", name=re.compile(r"^Requests: +[1-9][\d.]*.min; #1 at "))
    expect(requests).to_be_visible(timeout=SAMPLED_MS)
    expect(page.locator(".traffic .plot")).to_have_count(3)
    rows = page.get_by_role("table", name="resource usage").locator("tbody tr")
    usage = [r"db.*%.*iB\s*$", r"web.*limit 50 %.*MiB limit 128 MiB", r"worker.*limit 64\.0 MiB"]
    expect(rows).to_have_text([re.compile(each, re.DOTALL) for each in usage], timeout=SAMPLED_MS)
    expect(page.get_by_role("log")).to_contain_text("GET /")
    data = page.get_by_role("region", name="Data protection")
    expect(data).to_contain_text("No backup yet")
    expect(data).to_contain_text("No replica of db-data and uploads")
    expect(data).to_be_in_viewport(ratio=1)

    services = page.get_by_role("list", name="services").get_by_role("link")
    expect(services).to_contain_text(["Uses db, uploads", "Uses db", "At 03:00 every day (UTC)"])
    expect(services.filter(has_text="release")).to_have_count(0)
    expect(page.locator(".migrations")).to_contain_text("release")
    expect(page.locator(".topology path[d^=M]")).to_have_count(6)
    assert_readable(page)
    page.get_by_role("button", name="6 h").click()
    expect(requests).to_be_visible()


def test_a_panel_is_left_out_without_its_permission(open_page, cluster):
    with cluster.client(1) as client:
        granted = [{"verb": "read", "resource": "apps", "scope": "namespace/shop"}]
        client.post("/api/roles", json={"name": "guest", "permissions": granted}).raise_for_status()
        client.post(
            "/api/users", json={"username": "gus", "password": "gus-password", "role": "guest"}
        ).raise_for_status()
    page = open_page("stacks/shop", user=("gus", "gus-password"))
    expect(page.get_by_role("list", name="services")).to_contain_text("worker")
    wait_until_loaded(page)
    expect(page.locator(".traffic, .resources, .recent, .safety, main .problem")).to_have_count(0)


def test_missing_requests_are_shown_as_zero_and_missing_samples_as_no_data(open_page):
    load_modules(page := open_page())
    web = {"cpu": [None, 1, 1, 1], "requests": [None, None, 1, 3], "errors": [None, None, 0, 1]}
    api = {"cpu": [None] * 4, "requests": [None, None, None, 1], "errors": [None] * 4}
    series = [web | {"response_time": [None, None, 0.5, 1]}, api | {"response_time": [None, None, None, 3]}]
    sums = "async (series) => (await import('/pages/stacks/overview/traffic.js')).sumTraffic(series)"
    assert page.evaluate(sums, series) == {
        "requests": [None, 0, 60, 240],
        "errors": [None, 0, 0, 60],
        "responseMs": [None, None, 500, 1500],
    }
    current = "async (values) => (await import('/parts/chart.js')).findCurrent(values, 15)"
    assert [page.evaluate(current, [7, *[None] * gap]) for gap in (2, 3)] == [7, None]


def test_data_is_called_safe_only_if_all_of_it_fails_over(open_page):
    load_modules(page := open_page())
    describe = "async (given) => (await import('/pages/stacks/overview/safety.js')).describeSurvival(...given)"
    for outcomes, protection, tone in (
        (["moves"], "copies", "good"),
        (["moves"], "backups", "busy"),
        (["moves", "lost"], "copies", "busy"),
        (["moves", "waits"], "copies_and_backups", "busy"),
        (["moves", "unknown"], "copies", "quiet"),
        ([], "copies", "quiet"),
    ):
        fates = [{"name": each, "outcome": each} for each in outcomes]
        assert page.evaluate(describe, [fates, protection])[0] == tone, (outcomes, protection)


def test_the_service_graph_has_no_overlapping_cells_and_links_only_neighbours(open_page):
    """Arrows bend only in the gaps between columns, so this keeps them out of the boxes."""
    load_modules(page := open_page())
    arrange = "async (kinds) => (await import('/pages/stacks/topology-layout.js')).arrange(kinds)"
    for seed in range(20):
        rng = random.Random(seed)
        names = {
            kind: [f"{kind}/{n}" for n in range(rng.randrange(size))] for kind, size in (("a", 4), ("b", 26), ("c", 6))
        }
        order = [name for each in names.values() for name in each]
        uses = {name: [each for each in order[at + 1 :] if rng.random() < 0.1] for at, name in enumerate(order)}
        kinds = {
            kind: [{"id": name, "uses": uses[name]} for name in rng.sample(each, len(each))]
            for kind, each in names.items()
        }
        layout = page.evaluate(arrange, kinds)
        cells = [cell for column in layout["columns"] for cell in column]
        assert len({(cell["column"], cell["row"]) for cell in cells}) == len(cells), seed
        assert sorted(card["id"] for cell in cells for card in cell["cards"]) == sorted(order), seed
        drawn = []
        for first, *lanes, last in layout["arrows"]:
            assert [lane["column"] for lane in lanes] == [*range(first["column"] + 1, last["column"])], seed
            assert not any(lane["cards"] for lane in lanes), seed
            drawn += [(one["id"], other["id"]) for one in first["cards"] for other in last["cards"]]
        assert sorted(drawn) == sorted((name, each) for name in order for each in uses[name]), seed


def test_the_edit_form_stays_in_the_stack_and_keeps_the_generated_secrets(open_page, cluster):
    web = {"image": "busybox", "command": ["sleep", "600"], "environment": {"TOKEN": "${TOKEN}"}}
    with cluster.client(1) as client:

        def wait_for_deploy():
            assert (done := cluster.cli(1, "stack", "wait", "kiosk")).returncode == 0, done.stderr

        def get_app():
            return client.get("/api/apps/web?namespace=kiosk").json()["data"]

        secret = {"value": "sk_live_1234", "secret": True}
        client.patch("/api/stacks/kiosk/settings", json={"variables": {"TOKEN": secret}}).raise_for_status()
        deploy(cluster, "kiosk", {"services": {"web": web}})
        change = {"services": {"web": {"variables": {"KEY": secret}}}}
        client.patch("/api/stacks/kiosk/settings", json=change).raise_for_status()
        wait_for_deploy()
        generated = get_app()["secrets"]
        assert len(generated) == 2

        page = open_page("stacks/kiosk/services/web")
        page.get_by_role("link", name="Edit", exact=True).click()
        expect(page.get_by_label("Image", exact=True)).to_have_value("busybox")
        expect(page.get_by_role("heading", level=1)).to_have_text("kiosk")
        expect(page.get_by_label("Secrets")).to_have_value("")
        assert not list_accessibility_violations(page)
        page.get_by_label("Memory limit").fill("64M")
        page.get_by_role("button", name="Show the plan").click()
        expect(page.locator(".plan")).not_to_contain_text("secrets")
        page.get_by_role("button", name="Update").click()
        page.wait_for_url("**/stacks/kiosk/services/web")
        wait_until(lambda: get_app()["resources"].get("memory_limit") == "64M", 60, "the new limit", poll_s=0.5)
        assert get_app()["secrets"] == generated
    open_tab(page, "Settings")
    page.get_by_role("link", name="Add a service").click()
    page.get_by_role("link", name="Cron job").click()
    expect(page.get_by_label("Schedule")).to_be_visible()
    expect(page.get_by_role("heading", level=1)).to_have_text("kiosk")


def test_a_rollback_with_data_can_be_limited_to_snapshots(open_page):
    """The process engine takes no snapshots, so the cluster refuses, but no longer looks for a backup."""
    page = open_page("backups/shop")
    page.get_by_role("button", name="Undo deploy with data").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_role("alert")).to_contain_text("backups are not set up")
    dialog.get_by_label("Restore only the deploy's snapshots").check()
    expect(dialog).to_contain_text("--with-data --partial")
    expect(dialog.get_by_role("alert")).to_have_text(re.compile(r"no snapshot of all data.*\)\. Deploys take"))


@pytest.mark.soak
@pytest.mark.parametrize("size", [1, 4, 25])
def test_the_overview_is_readable_at_each_size(open_page, cluster, size):
    stack, domain = f"size-{size}", f"size-{size}.example.test"
    deploy(cluster, stack, make_shop(domain, size))
    wait_for_site(cluster, domain)
    with visit_sites(cluster, [domain]):
        for width, theme in ((1360, "light"), (1360, "dark"), (900, "light"), (390, "light"), (390, "dark")):
            page = open_page(f"stacks/{stack}", viewport={"width": width, "height": 3000}, color_scheme=theme)
            expect(page.locator(".traffic .plot")).to_have_count(3, timeout=SAMPLED_MS)
            wait_until_loaded(page)
            assert not [*list_accessibility_violations(page), *page.evaluate(MEASURE), *page.evaluate(TOO_WIDE)]
            assert width < 861 or not page.evaluate(CROSSED_BOXES)
            page.close()


def test_a_backup_that_lacks_a_sites_files_is_not_called_good(open_page):
    load_modules(page := open_page())
    backup = {
        "last_success_at": "2027-01-05T03:00:00Z",
        "last_good_point": "a",
        "last": {"status": "failed", "point": "a"},
        "unprotected": [],
        "uncovered": [{"name": "/app/data", "reason": "outside a volume"}],
    }
    describe = """async (backup) => {
        const [tone, text] = (await import('/pages/stacks/overview/safety.js')).describeBackup(backup, []);
        return [tone, text.at(-1)];
    }"""
    assert page.evaluate(describe, backup) == ["busy", [", without /app/data"]]
