"""Tests the main action of each dashboard page other than those for apps and nodes."""

import json
import re
from typing import Any

import httpx2
import msgspec
import pytest
from playwright.sync_api import Page, WebSocketRoute, expect

from api.routes.pipelines import PipelineLogAnswer
from api.views.pipeline_run import PipelineRunItem, RunStepItem
from tests.dashboard.conftest import MARKUP
from tests.support.browser import load, open_from_menu
from tests.support.waiting import wait_until

pytestmark = pytest.mark.browser


def submit_dialog(page: Page, button: str, fields: dict[str, str] | None = None) -> None:
    """Clicks a button, fills in its dialog, and confirms it."""
    is_new = button.startswith("New ")
    found = page.get_by_role("button", name=button, exact=True)
    # Only one makes new rows: another one in an empty list would go, with its dialog, when the first row comes.
    (found if is_new else found.first).click()
    dialog = page.get_by_role("dialog")
    for label, text in (fields or {}).items():
        dialog.get_by_label(label, exact=True).fill(text)
    dialog.get_by_role("button", name="Create" if is_new else button, exact=True).click()


def test_a_job_runs_and_has_logs(open_page: Any) -> None:
    page = open_page("jobs")
    job = {"Name": "count", "Image": "busybox", "Schedule": "@yearly", "Arguments": "echo six by nine"}
    submit_dialog(page, "New job", job | {"Volumes": "sums:/sums"})
    expect(page.get_by_role("heading", name="count")).to_be_visible()
    page.get_by_role("button", name="Run now").click()
    expect(page.get_by_role("row", name="#1").get_by_text("succeeded")).to_be_visible()
    page.get_by_role("link", name="#1").click()
    expect(page.get_by_role("log")).to_contain_text("six by nine")
    page.get_by_role("link", name="count").click()
    page.get_by_role("navigation", name="Parts of this page").get_by_role("link", name="Settings").click()
    expect(page.locator("pre")).to_contain_text('"mount_path": "/sums"')
    submit_dialog(page, "Delete")
    expect(page.get_by_text("count deleted")).to_be_visible()


def test_a_volume_is_backed_up_and_restored(open_page: Any, cluster: Any, tmp_path: Any) -> None:
    app = {"name": "files", "image": "busybox", "command": ["sh", "-c", "echo kept > /data/file; sleep 1000"]}
    mount = {"volumes": [{"name": "files", "mount_path": "/data"}]}
    with cluster.client(1) as client:
        client.post("/api/deploy", json=app | mount).raise_for_status()
        wait_until(lambda: client.get("/api/volumes/files").json()["data"]["used_by"], 30)
    page = open_page("volumes/files")
    page.get_by_text("Back up this volume separately").click()
    page.get_by_role("button", name="Schedule backups").click()
    page.get_by_label("Destination").select_option("directory")
    page.get_by_label("Directory", exact=True).fill(str(tmp_path))
    page.get_by_role("dialog").get_by_role("button", name="Schedule backups").click()
    page.get_by_role("button", name="Back up now").click()
    expect(page.get_by_role("table", name="schedules").get_by_text("succeeded")).to_be_visible()
    with cluster.client(1) as client:
        client.post("/api/scale", json={"name": "files", "replicas": 0}).raise_for_status()
    expect(page.get_by_text("no container")).to_be_visible()
    expect(page.locator("dt:text-is('Reserved by') + dd")).to_have_text("files")
    page.get_by_role("row", name="files").get_by_role("button", name="Restore").click()
    expect(page.get_by_role("dialog").get_by_label("Backup")).to_contain_text("latest")
    expect(page.get_by_role("dialog")).to_contain_text("loses everything written since")
    page.get_by_role("dialog").get_by_role("button", name="Restore").click()
    expect(page.get_by_text("files restored")).to_be_visible()
    submit_dialog(page, "Undo")
    expect(page.get_by_text("files has its previous data again")).to_be_visible()
    page.get_by_role("button", name="Verify").click()
    with cluster.client(1) as client:
        wait_until(lambda: client.get("/api/backup-schedules/files").json()["data"]["verification"] == "succeeded", 30)
        (kept,) = client.get("/api/kept-copies").json()["data"]["kept_copies"]
        client.delete(f"/api/kept-copies/{kept['id']}").raise_for_status()


def test_a_dump_is_scheduled_and_downloaded(open_page: Any, cluster: Any, tmp_path: Any) -> None:
    mounts = [{"name": "dumped", "mount_path": "/data"}]
    with cluster.client(1) as client:
        app = {"name": "dumped", "image": "busybox", "command": ["sleep", "1000"], "volumes": mounts}
        client.post("/api/deploy", json=app).raise_for_status()
        wait_until(lambda: client.get("/api/volumes/dumped").json()["data"]["used_by"], 30)
    page = open_page("volumes/dumped")
    page.get_by_text("Back up this volume separately").click()
    page.get_by_role("button", name="Schedule backups").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Contents").select_option("custom")
    dialog.get_by_label("Dump command").fill("echo rows")
    dialog.get_by_label("Restore command").fill("cat")
    dialog.get_by_label("Destination").select_option("directory")
    dialog.get_by_label("Directory", exact=True).fill(str(tmp_path))
    dialog.get_by_role("button", name="Schedule backups").click()
    page.get_by_role("button", name="Back up now").click()
    expect(page.get_by_role("table", name="schedules").get_by_text("succeeded")).to_be_visible()
    page.get_by_role("button", name="Get backup").click()
    with page.expect_download() as download:
        dialog.get_by_role("button", name="Get backup").click()
    (stored,) = (tmp_path / "dumped").glob("*.custom.dump.zst")
    assert (download.value.suggested_filename, download.value.path().read_bytes()) == (stored.name, stored.read_bytes())


def test_missing_data_is_reset_and_its_copy_is_restored(open_page: Any, cluster: Any, tmp_path: Any) -> None:
    def wait_for(status: str) -> None:
        wait_until(lambda: client.get("/api/volumes/rows").json()["data"]["status"] == status, 60)

    app = {"name": "rows", "image": "busybox", "command": ["sleep", "1000"]}
    with cluster.client(1) as client:
        client.post("/api/deploy", json=app | {"volumes": [{"name": "rows", "mount_path": "/data"}]}).raise_for_status()
        wait_until(lambda: client.get("/api/apps/rows").json()["data"]["running_replicas"], 60)
        (folder,) = cluster.data_dir.glob("*/engine/volumes/*-rows-*")
        folder.rename(tmp_path / "disk")
        client.post("/api/restart", json={"name": "rows"}).raise_for_status()
        page = open_page("volumes/rows")
        expect(page.get_by_role("alert")).to_contain_text("the data of volume rows is missing")
        (tmp_path / "disk/data/row").touch()
        page.get_by_role("button", name="Start empty").click()
        page.get_by_role("dialog").get_by_role("button", name="Start empty").click()
        wait_for("present")
        (tmp_path / "disk").rename(folder)
        # The node looks at its volumes after each change of one.
        client.post("/api/volumes/create", json={"name": "other"}).raise_for_status()
        page.get_by_role("table", name="kept copies").get_by_role("button", name="Restore").click()
        page.get_by_role("dialog").get_by_label("Volume").fill("old-rows")
        page.get_by_role("dialog").get_by_role("button", name="Restore").click()
        expect(page.get_by_text("old-rows restored from the copy")).to_be_visible()
        assert client.get("/api/volumes/old-rows/usage").json()["data"]["files"] == 1
    expect(open_page("kept-copies").get_by_text("No kept copies.")).to_be_visible()


def test_secrets_are_replaced_without_being_shown(open_page: Any) -> None:
    page = open_page("secrets")
    submit_dialog(page, "New secret", {"Name": "door", "Value": "open-sesame"})
    expect(page.get_by_role("heading", name="door")).to_be_visible()
    submit_dialog(page, "Replace", {"Value": "open-barley"})
    expect(page.get_by_role("table", name="versions").get_by_role("row")).to_have_count(3)
    assert not re.search("open-(sesame|barley)", page.content())
    load(page, page.url.replace("secrets/door", "configs"))
    submit_dialog(page, "New config file", {"Name": "motd", "Contents": "<b>hello</b>"})
    expect(page.locator("pre")).to_have_text("<b>hello</b>")


def test_a_new_deploy_key_shows_its_public_key(open_page: Any) -> None:
    page = open_page("secrets")
    page.get_by_role("button", name="New deploy key").click()
    page.get_by_role("dialog").get_by_label("Name", exact=True).fill("site-key")
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog", name="Public key").locator("code.value")).to_contain_text("ssh-ed25519 ")
    assert "PRIVATE KEY" not in page.content()


def test_users_api_keys_and_tenants_are_managed(open_page: Any) -> None:
    page = open_page("users")
    submit_dialog(page, "New user", {"User name": "otto", "Password": "otto-password"})
    row = page.get_by_role("row", name="otto")
    expect(row.get_by_text("viewer")).to_be_visible()
    row.get_by_role("button", name="Role").click()
    page.get_by_role("dialog").get_by_label("Role").select_option("operator")
    page.get_by_role("dialog").get_by_role("button", name="Role").click()
    expect(row.get_by_role("cell", name="operator", exact=True)).to_be_visible()
    page.get_by_role("link", name="API keys").click()
    submit_dialog(page, "New API key", {"Name": "ci"})
    expect(page.get_by_role("dialog", name="API key ci").locator(".secret")).not_to_be_empty()
    page.keyboard.press("Escape")
    page.get_by_role("link", name="Tenants").click()
    submit_dialog(page, "New tenant", {"Name": "Finance", "Namespaces": "finance", "CPU": "8"})
    expect(page.get_by_role("img", name="CPU: 0 of 8")).to_be_visible()
    submit_dialog(page, "Delete")
    expect(page.get_by_text("No tenants yet.")).to_be_visible()


def test_a_domain_and_a_role_are_chosen_from_lists(open_page: Any, cluster: Any) -> None:
    with cluster.client(1) as client:
        app = {"name": "cart", "namespace": "market", "image": "hivemind/whoami", "replicas": 0, "env": {"A": "b"}}
        client.post("/api/deploy", json=app).raise_for_status()
        page = open_page("domains")
        dialog = page.get_by_role("dialog")
        page.get_by_role("button", name="Add a domain").click()
        dialog.get_by_label("Domain", exact=True).fill("cart.test")
        dialog.get_by_label("Service", exact=True).select_option(label="cart (market)")
        dialog.get_by_label("Container port").fill("8080")
        dialog.get_by_label("HTTPS").uncheck()
        dialog.get_by_role("button", name="Add", exact=True).click()
        expect(page.get_by_role("row", name="cart.test")).to_contain_text("plain HTTP")
        now = client.get("/api/apps/cart?namespace=market").json()["data"]
        assert (now["routes"][0]["port"], now["env"], now["replicas"]) == (8080, {"A": "b"}, 0)

        open_from_menu(page, "Users")
        page.get_by_role("link", name="Roles").click()
        page.get_by_role("button", name="New role").click()
        dialog.get_by_label("Name", exact=True).fill("seller")
        dialog.get_by_label("Stack or namespace").select_option(label="market")
        dialog.get_by_role("button", name="Add a permission").click()
        dialog.get_by_label("Stack or namespace").last.select_option(label="Another namespace…")
        dialog.get_by_label("Namespace name").fill("later")
        dialog.get_by_label("Access").last.select_option(label="View")
        dialog.get_by_label("Resources").last.select_option("logs")
        dialog.get_by_role("button", name="Create").click()
        expect(page.get_by_role("row", name="seller")).to_contain_text("Full access in market, View (logs) in later")
        assert client.get("/api/roles/seller").json()["data"]["permissions"] == [
            {"resource": "*", "verb": "*", "scope": "namespace/market"},
            {"resource": "logs", "verb": "read", "scope": "namespace/later"},
        ]
        client.delete("/api/apps/cart?namespace=market").raise_for_status()


@pytest.mark.parametrize("keeps_keys", [True, False])
def test_a_new_password_revokes_the_keys_unless_they_are_kept(open_page: Any, cluster: Any, keeps_keys: bool) -> None:
    name = f"paula-{keeps_keys}".lower()
    login = (name, "green-tulip-harbor")
    with cluster.client(1) as client:
        client.post("/api/users", json={"username": name, "password": login[1]}).raise_for_status()
        key = client.post("/api/auth/api-keys", json={"name": "ci"}, auth=login).json()["data"]["key"]
    page = open_page("users")
    page.get_by_role("row", name=name).get_by_role("button", name="Password").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Keep the API keys").set_checked(keeps_keys)
    dialog.get_by_label("New password", exact=True).fill("violet-anchor-meadow")
    dialog.get_by_role("button", name="Password").click()
    expect(dialog).to_have_count(0)
    answer = httpx2.get(f"{cluster.node(1).url}/api/apps", headers={"Authorization": f"Bearer {key}"}, trust_env=False)
    assert answer.status_code == (200 if keeps_keys else 401)


def test_the_first_refused_request_after_a_session_ends_prompts_for_login(open_page: Any, cluster: Any) -> None:
    """The node closes the connection only at its next heartbeat, which this test keeps from the page."""

    def hide_the_close(browser_side: WebSocketRoute) -> None:
        browser_side.connect_to_server().on_close(lambda code, reason: None)

    login = ("quinn", "green-tulip-harbor")
    with cluster.client(1) as client:
        client.post("/api/users", json={"username": login[0], "password": login[1]}).raise_for_status()
        page = open_page(
            "apps", user=login, prepare=lambda page: page.route_web_socket(re.compile("/api/requests"), hide_the_close)
        )
        expect(page.get_by_role("link", name="web", exact=True)).to_be_visible()
        client.delete("/api/users/quinn").raise_for_status()
    # Not by the mouse, because the dialog may be open already and cover the link.
    page.locator("nav a", has_text="Nodes").dispatch_event("click")
    expect(page.get_by_role("dialog", name="Log in again")).to_be_visible()


def test_a_setting_is_validated(open_page: Any) -> None:
    page = open_page("settings")
    page.get_by_label("Search settings").fill("cpu_overcommit")
    submit_dialog(page, "Change", {"Value": "1000"})
    expect(page.get_by_role("alert")).to_contain_text("from 0.1 to 100")
    page.get_by_label("Value").fill("2")
    page.get_by_role("dialog").get_by_role("button", name="Change").click()
    expect(page.locator(".settings .changed")).to_have_text("2")
    submit_dialog(page, "Reset")
    expect(page.locator(".settings .changed")).to_have_count(0)
    page.get_by_label("Search settings").fill("rebalance_settle")
    submit_dialog(page, "Change", {"Value": "90"})
    expect(page.locator(".settings .changed")).to_have_text("90 s")
    submit_dialog(page, "Reset")


def test_an_alert_is_silenced(open_page: Any) -> None:
    page = open_page("alerts")
    expect(page.get_by_text("exited with code 3").first).to_be_visible()
    expect(page.get_by_role("navigation", name="Pages").get_by_role("link", name="Alerts")).to_have_text(
        re.compile(r"Alerts [1-9]")
    )
    submit_dialog(page, "Silence")
    page.get_by_role("link", name="Silences").click()
    expect(page.get_by_role("row", name="app-failing")).to_contain_text(re.compile("in [12] h"))
    page.get_by_role("button", name="Expire", exact=True).click()
    expect(page.get_by_text("No silences.")).to_be_visible()


def test_alert_receivers_are_edited_in_a_form(open_page: Any, cluster: Any) -> None:
    url = f"{cluster.node(1).url}/hook"
    page = open_page("alerts/receivers")
    page.get_by_role("button", name="New receiver").click()
    page.get_by_label("To", exact=True).fill("given up")
    page.get_by_label("Type", exact=True).select_option("webhook")
    page.get_by_role("dialog").get_by_label("URL").fill(url)
    page.get_by_label("Name", exact=True).fill("on-call")
    page.get_by_role("dialog").get_by_role("button", name="Create").click()
    row = page.get_by_role("row", name="on-call")
    expect(row).to_contain_text(url)
    row.get_by_role("button", name="Edit").click()
    page.get_by_role("dialog").get_by_label("Namespaces").fill("shop, blog")
    page.get_by_role("dialog").get_by_role("button", name="Save").click()
    expect(row).to_contain_text("shop, blog")
    row.get_by_role("button", name="Delete").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(page.get_by_text("No receivers yet.")).to_be_visible()


def test_a_pipeline_that_cannot_run_says_why(open_page: Any) -> None:
    page = open_page("pipelines")
    submit_dialog(page, "New pipeline", {"Name": "blog", "Repository": "https://git.example.com/blog"})
    expect(page.get_by_text("No runs yet.")).to_be_visible()
    submit_dialog(page, "Run")
    expect(page.get_by_role("alert")).to_contain_text("nodes with a Docker engine")


def test_a_run_of_a_pipeline_shows_the_log_of_each_step(open_page: Any) -> None:
    """The cluster has no Docker engine to run it, so the run comes from here, as the API writes it."""
    steps = [RunStepItem("clone", "2026-01-01T00:00:00Z", 2.0), RunStepItem("test", "2026-01-01T00:00:02Z", 5.0)]
    run = PipelineRunItem(
        id="run-1",
        pipeline_id="blog",
        namespace="default",
        number=7,
        reason="push",
        commit_hash="0123456789abcdef",
        commit_message="Fix the title",
        author="Ann",
        tag=None,
        status="failed",
        step="test",
        message="test: exited with code 1",
        steps=steps,
        start_time="2026-01-01T00:00:00Z",
        end_time="2026-01-01T00:00:07Z",
        duration_seconds=7,
        tests=None,
        image="",
        deployment_id=None,
        node_id="node-1",
    )
    log = ["clone: Cloning into 'blog'", f"test: {MARKUP}"]

    def answer(path: str) -> object:
        if "/log?" not in path:
            return run
        lines = log if "offset=0" in path else []
        return PipelineLogAnswer(lines, next_offset=9, ended=True, message=run.message, attempt=1)

    def serve(socket: WebSocketRoute) -> None:
        node = socket.connect_to_server()

        def receive(text: str | bytes) -> None:
            request = json.loads(text)
            if "/runs/run-1" not in request.get("path", ""):
                return node.send(text)
            body = {"data": msgspec.to_builtins(answer(request["path"]))}
            return socket.send(json.dumps({"id": request["id"], "status": 200, "tag": None, "index": 1, "body": body}))

        socket.on_message(receive)

    page = open_page("pipelines")
    page.route_web_socket(re.compile("/api/requests"), serve)
    load(page, f"{page.url}/blog/runs/run-1")
    expect(page.get_by_text("test: exited with code 1")).to_be_visible()
    expect(page.get_by_role("log")).to_contain_text(MARKUP)
    page.get_by_role("button", name="test").click()
    expect(page.get_by_text("Cloning into")).to_be_hidden()
    expect(page.get_by_text(MARKUP)).to_be_visible()
    expect(page.get_by_role("button", name="Run again")).to_be_visible()
