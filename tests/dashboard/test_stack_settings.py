"""Tests that the dashboard's forms save stack changes as settings, which survive the next deploy."""

import json
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from playwright.sync_api import expect

from consensus.outcomes import refuse_feature_level
from tests.dashboard.conftest import MARKUP
from tests.dashboard.test_pages import visit
from tests.support.browser import list_accessibility_violations, load, open_tab
from tests.support.waiting import wait_until

pytestmark = pytest.mark.browser
FILE = "services:\n  web: {image: busybox, command: [sleep, '600'], environment: {GREETING: '${GREETING:-hello}'}}\n"
PASTED = f'# mail\r\nexport GREETING="{MARKUP}"\r\n\r\nSTRIPE_KEY=sk_live_1234 # billing\nLICENSE=gold-5678\n'
NAMES = ("GREETING", "STRIPE_KEY", "LICENSE")
TABS = ["Overview", "Deploys", "Variables", "Domains", "Data", "Logs", "Settings"]


def test_the_forms_write_settings_that_survive_a_deploy(open_page: Any, cluster: Any) -> None:
    with cluster.client(1) as client:

        def get(path: str) -> Any:
            return client.get(f"/api{path}").raise_for_status().json()["data"]

        def wait_for_deploy(number: int) -> None:
            def has_succeeded() -> bool:
                last = get("/stacks/kiosk")["last_deploy"]
                return (last["number"], last["status"]) == (number, "succeeded")

            wait_until(has_succeeded, 60, f"deploy {number}", poll_s=0.2)

        def deploy(file: str) -> None:
            read = client.post("/api/stacks/kiosk/compose", json={"file": file}).raise_for_status().json()["data"]
            body = {"compose": read["compose"], "source": read["source"], "atomic": True}
            client.put("/api/stacks/kiosk", json=body).raise_for_status()

        def submit(label: str) -> None:
            page.get_by_role("button", name="Show the plan").click()
            page.get_by_role("button", name=label, exact=True).click()

        deploy(FILE)
        wait_for_deploy(1)
        page = open_page("stacks/kiosk/variables")
        dialog, home = page.get_by_role("dialog"), page.url
        variables = page.get_by_role("list", name="stack variables").get_by_role("listitem")
        page.get_by_role("button", name="Add variables").click()
        dialog.get_by_label("Variables", exact=True).fill("GREETING=one\nnot a variable")
        expect(dialog).to_contain_text("line 2")
        dialog.get_by_label("Variables", exact=True).fill(PASTED)
        switches = {name: dialog.get_by_role("listitem").filter(has_text=name).get_by_label("Secret") for name in NAMES}
        expect(switches["STRIPE_KEY"]).to_be_checked()
        expect(switches["GREETING"]).not_to_be_checked()
        switches["LICENSE"].check()
        dialog.get_by_role("button", name="Save").click()
        wait_for_deploy(2)
        expect(variables).to_contain_text([f"GREETING={MARKUP}", "secret, set here", "secret, set here"])
        expect(variables.filter(has_text="unused")).to_contain_text(["LICENSE", "STRIPE_KEY"])
        expect(page.get_by_role("listitem").filter(has_text="GREETING=")).to_contain_text(["used by web"])
        expect(page.get_by_text("GREETING", exact=True)).to_have_count(1)
        assert not re.search("sk_live_1234|gold-5678", page.content())
        assert not list_accessibility_violations(page)

        variables.filter(has_text="STRIPE_KEY").get_by_role("button", name="Edit").click()
        dialog.get_by_label("Value", exact=True).fill("sk_live_4321")
        dialog.get_by_label("For", exact=True).select_option("web")
        dialog.get_by_role("button", name="Save").click()
        wait_for_deploy(3)
        expect(page.get_by_role("list", name="variables of web")).to_contain_text("STRIPE_KEY=•")
        expect(variables).to_contain_text(["GREETING", "LICENSE"])
        expect(variables).to_have_count(2)

        for old, tab in {"history/1": "Deploys", "previews": "Deploys", "survival": "Data", "file": "Settings"}.items():
            visit(page, f"stacks/kiosk/{old}")
            expect(page.locator(".tabs [aria-current]")).to_have_text(tab)
        expect(page.locator(".tabs a")).to_have_text(TABS)
        page.get_by_role("link", name="Add a service").click()
        page.get_by_label("Name", exact=True).fill("api")
        page.get_by_label("Image", exact=True).fill("hivemind/whoami")
        page.get_by_label("Ports").fill("8080")
        submit("Deploy")
        wait_for_deploy(4)

        load(page, home)
        open_tab(page, "Domains")
        page.get_by_role("button", name="Add a domain").click()
        dialog.get_by_label("Domain", exact=True).fill("kiosk.test")
        expect(dialog.get_by_label("Service", exact=True)).to_have_value("kiosk/api")
        dialog.get_by_label("HTTPS").uncheck()
        dialog.get_by_label("Redirect www.kiosk.test to it").check()
        dialog.get_by_role("button", name="Add", exact=True).click()
        wait_for_deploy(5)

        load(page, f"{cluster.node(1).url}/deploy?app=api&namespace=kiosk")
        page.get_by_label("Health check").fill("/up")
        page.get_by_role("button", name="Show the plan").click()
        expect(page.locator(".plan")).to_contain_text("Hivemind-Host")

        load(page, f"{cluster.node(1).url}/deploy?app=web&namespace=kiosk")
        page.get_by_label("Memory limit").fill("64M")
        page.get_by_label("Volumes").fill("uploads:/uploads")
        submit("Update")
        wait_for_deploy(6)
        page.get_by_role("button", name="Scale").click()
        dialog.get_by_label("Replicas").fill("2")
        dialog.get_by_role("button", name="Scale").click()
        wait_for_deploy(7)

        deploy(FILE.replace("600", "601"))
        wait_for_deploy(8)
        web, api = (get(f"/apps/{name}?namespace=kiosk") for name in ("web", "api"))
        assert (web["env"], web["replicas"]) == ({"GREETING": MARKUP}, 2)
        assert "STRIPE_KEY" in [each["env"] for each in web["secrets"]]
        assert (web["resources"]["memory_limit"], api["domains"]) == ("64M", ["kiosk.test", "www.kiosk.test"])
        assert [each["mount_path"] for each in web["volumes"]] == ["/uploads"]

        load(page, home)
        open_tab(page, "Settings")
        saved = page.get_by_role("list", name="settings of web").get_by_role("listitem")
        expect(saved).to_contain_text(["replicas 2", "memory limit 64M", "volumes /uploads"])
        open_tab(page, "Domains")
        domains = page.get_by_role("list", name="domains")
        redirect = domains.get_by_role("listitem").filter(has_text="redirects to http://kiosk.test")
        redirect.get_by_role("button", name="Remove").click()
        dialog.get_by_role("button", name="Remove").click()
        wait_for_deploy(9)
        expect(domains.get_by_role("button")).to_have_text(["Redirect www", "Remove"])
        client.delete("/api/stacks/kiosk?volumes=true&secrets=true").raise_for_status()


@pytest.fixture
def deployed_stack(cluster: Any) -> Iterator[Callable[..., Any]]:
    """A stack. Returns the function that waits for a deploy of it, and then gets a path."""
    with cluster.client(1) as client:

        def get(path: str, *, after: int = 0) -> Any:
            def has_succeeded() -> bool:
                last = client.get("/api/stacks/office").json()["data"]["last_deploy"]
                return (last["number"], last["status"]) == (after, "succeeded")

            wait_until(lambda: not after or has_succeeded(), 60, f"deploy {after}", poll_s=0.2)
            return client.get(f"/api{path}", params={"namespace": "office"} if "stacks" not in path else {}).json()[
                "data"
            ]

        web = {"image": "busybox", "command": ["sleep", "600"], "environment": {"GREETING": "hello"}}
        client.put(
            "/api/stacks/office", json={"compose": {"services": {"web": web}}, "atomic": True}
        ).raise_for_status()
        get("/stacks/office", after=1)
        yield get
        client.delete("/api/stacks/office?volumes=true&secrets=true").raise_for_status()


def test_a_cron_job_is_added_edited_rolled_back_and_deleted(open_page: Any, deployed_stack: Any) -> None:
    page = open_page("deploy/cron?namespace=office")
    dialog = page.get_by_role("dialog")

    def click(name: str) -> None:
        page.get_by_role("button", name=name, exact=True).last.click()

    page.get_by_label("Schedule").fill("@yearly")
    page.get_by_label("Command", exact=True).fill(f"echo '{MARKUP}'")
    assert not list_accessibility_violations(page)
    click("Add")
    spec = deployed_stack("/jobs/cron", after=2)["spec"]
    assert (spec["args"], spec["env"]) == (["echo", MARKUP], {"GREETING": "hello"})

    visit(page, "jobs/cron?namespace=office")
    click("Edit")
    dialog.get_by_label("Time limit").fill("5m")
    expect(dialog).to_contain_text("hivemind set cron -n office --field timeout=5m")
    click("Save")
    assert deployed_stack("/jobs/cron", after=3)["spec"]["timeout"] == "5m"

    visit(page, "stacks/office/settings")
    saved = page.get_by_role("list", name="settings of cron").get_by_role("listitem")
    expect(saved).to_contain_text([MARKUP, "schedule @yearly", "timeout 5m"])
    saved.last.get_by_role("button", name="Reset").click()
    dialog.get_by_role("button", name="Reset").click()
    assert "timeout" not in deployed_stack("/jobs/cron", after=4)["spec"]

    click("Roll back")
    expect(dialog.locator(".facts")).to_contain_text("cron")
    assert not list_accessibility_violations(page)
    dialog.get_by_role("button", name="Roll back").click()
    assert deployed_stack("/jobs/cron", after=5)["spec"]["timeout"] == "5m"

    visit(page, "jobs/cron?namespace=office")
    click("Delete")
    expect(dialog).to_contain_text("also removed from the settings")
    click("Delete")
    assert deployed_stack("/stacks/office/settings", after=6)["services"] == []


def test_a_volume_is_added_and_logs_include_the_replaced_container(
    open_page: Any, deployed_stack: Any, cluster: Any
) -> None:
    with cluster.client(1) as client:
        for number in (2, 3):
            change = {"services": {"web": {"patch": {"args": ["sh", "-c", f"echo deploy {number}; exec sleep 600"]}}}}
            client.patch("/api/stacks/office/settings", json=change).raise_for_status()
            deployed_stack("/stacks/office", after=number)
    page = open_page("stacks/office/logs")
    lines = page.get_by_role("log").locator("span")
    expect(lines).to_have_text(["deploy 2", "deploy 3"])
    page.get_by_label("Time range").select_option("Custom range")
    page.get_by_label("To", exact=True).fill("2020-01-01T00:00")
    expect(page.get_by_text("Selected range")).to_be_visible()
    expect(lines).to_have_count(0)
    page.get_by_label("Time range").select_option("Last hour")
    expect(lines).to_have_text(["deploy 2", "deploy 3"])

    open_tab(page, "Data")
    page.get_by_role("button", name="Add a volume").click()
    page.get_by_label("Directory").fill("/app/uploads")
    assert not list_accessibility_violations(page)
    page.get_by_role("button", name="Add", exact=True).click()
    (mount,) = deployed_stack("/apps/web", after=4)["volumes"]
    assert (mount["name"], mount["mount_path"]) == ("uploads", "/app/uploads")
    (web,) = deployed_stack("/stacks/office")["topology"]
    assert (web["volumes"], len(web["nodes"])) == (["uploads"], 1)


@pytest.mark.soak
def test_an_edit_is_a_manual_change_until_all_nodes_are_upgraded(open_page: Any, deployed_stack: Any) -> None:
    def serve(socket: Any) -> None:
        node = socket.connect_to_server()

        def ask(text: str) -> None:
            if (message := json.loads(text)).get("method") != "PATCH":
                node.send(text)
                return
            error = {"code": "CONFLICT", "message": refuse_feature_level(7, 8).message}
            socket.send(json.dumps({"id": message["id"], "status": 409, "body": {"error": error}}))

        socket.on_message(ask)

    page = open_page(
        "deploy?app=web&namespace=office",
        prepare=lambda page: page.route_web_socket(re.compile("/api/requests"), serve),
    )
    page.get_by_label("Arguments").fill("sleep 601")
    page.get_by_role("button", name="Show the plan").click()
    expect(page.get_by_role("note")).to_contain_text("Until all nodes are upgraded, this is a manual change")
    page.get_by_role("button", name="Update").click()
    expect(page.locator(".notes")).to_contain_text("this is a manual change")
    wait_until(lambda: deployed_stack("/apps/web")["args"] == ["sleep", "601"], 60, "the manual change")


@pytest.fixture
def builtin_database_images(cluster: Any) -> Iterator[None]:
    """Give added databases the process engine's only image, since a deploy of another one is rolled back at once."""
    keys = [f"databases.{engine}_image" for engine in ("postgres", "mariadb")]
    for key in keys:
        cluster.cli(1, "admin", "config", "set", key, "hivemind/whoami").check_returncode()
    yield
    for key in keys:
        cluster.cli(1, "admin", "config", "unset", key).check_returncode()


@pytest.mark.usefixtures("builtin_database_images")
def test_adding_a_connected_database_takes_three_clicks(open_page: Any, cluster: Any) -> None:
    """The process engine runs no database image, so the server never starts."""
    with cluster.client(1) as client:
        web = {"image": "busybox", "command": ["sleep", "600"]}
        client.put("/api/stacks/notes", json={"compose": {"services": {"web": web}}}).raise_for_status()
        assert cluster.cli(1, "stack", "wait", "notes").returncode == 0
        page = open_page("stacks/notes")
        dialog, databases = page.get_by_role("dialog"), page.get_by_role("list", name="databases")
        open_tab(page, "Data")
        page.get_by_role("button", name="Add a database").click()
        dialog.get_by_role("button", name="Add", exact=True).click()
        expect(databases).to_contain_text("DATABASE_URL in web")
        databases.get_by_role("button", name="Connect").click()
        expect(dialog).to_contain_text("hivemind port-forward postgres -n notes 15432:5432")
        expect(dialog).to_contain_text("postgresql://postgres:***@postgres:5432/postgres")
        dialog.get_by_role("button", name="Reveal the URL").click()
        expect(dialog).to_contain_text(client.get("/api/databases/postgres/url?namespace=notes").json()["data"]["url"])
        assert not list_accessibility_violations(page)
        page.keyboard.press("Escape")

        open_tab(page, "Variables")
        generated = page.get_by_role("list", name="generated variables").get_by_role("listitem")
        expect(generated.filter(has_text=re.compile(r"^\s*DATABASE_URL="))).to_contain_text(["used by web"])
        expect(page.get_by_text("No stack variables.")).to_be_visible()
        expect(page.get_by_role("list", name="variables of")).to_have_count(0)
        open_tab(page, "Data")

        page.get_by_role("button", name="Add a database").click()
        dialog.get_by_role("button", name="Add", exact=True).click()
        expect(dialog).to_contain_text("already has a service postgres")
        dialog.get_by_label("Engine").select_option("redis")
        dialog.get_by_label("Connect all services").uncheck()
        dialog.get_by_label("web", exact=True).check()
        expect(dialog).to_contain_text("database add redis -n notes --service web")
        assert not list_accessibility_violations(page)
        page.keyboard.press("Escape")
        databases.get_by_role("button", name="Remove").click()
        expect(dialog).to_contain_text("postgres-data keeps its data")
        dialog.get_by_role("button", name="Remove").click()
        expect(databases).to_contain_text("No databases.")
        client.delete("/api/stacks/notes?volumes=true&secrets=true").raise_for_status()


@pytest.mark.soak
@pytest.mark.usefixtures("builtin_database_images")
def test_a_refused_new_stack_is_sent_again_with_other_databases(open_page: Any, cluster: Any) -> None:
    page = open_page("new/image")
    deploy = page.get_by_role("button", name="Deploy", exact=True)
    page.get_by_label("Name", exact=True).fill("ledger")
    page.get_by_label("Image", exact=True).fill("hivemind/whoami")
    page.get_by_label("Database", exact=True).select_option("mariadb")
    page.get_by_label("Variables", exact=True).fill("DATABASE_URL=mysql://localhost")
    deploy.click()
    expect(page.get_by_role("alert")).to_contain_text("the added database sets DATABASE_URL")
    page.get_by_label("Variables", exact=True).fill("")
    page.get_by_label("Data directory").fill("relative")
    deploy.click()
    expect(page.get_by_role("alert")).to_contain_text("expected an absolute path")
    page.get_by_label("Data directory").fill("/data")
    page.get_by_label("Database", exact=True).select_option("postgres")
    deploy.click()
    page.wait_for_url("**/stacks/ledger")
    with cluster.client(1) as client:
        databases = client.get("/api/stacks/ledger/settings").json()["data"]["databases"]
        assert [(each["engine"], each["services"]) for each in databases] == [("postgres", ["web"])]
        client.delete("/api/stacks/ledger?volumes=true&secrets=true").raise_for_status()
