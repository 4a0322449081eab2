"""Tests atomic deploys from the dashboard, and their progress and history on a stack's page."""

import json
import re

import pytest
import yaml
from playwright.sync_api import expect

from consensus.outcomes import refuse_feature_level
from tests.dashboard.conftest import MARKUP
from tests.support.browser import list_accessibility_violations, load, open_tab

pytestmark = pytest.mark.browser

BROKEN = {"image": "busybox", "command": ["sh", "-c", f"echo '{MARKUP}'; exit 3"]}


def service(version, **keys):
    return {"image": "busybox", "command": ["sleep", "600"], "environment": {"VERSION": str(version)}, **keys}


def read_versions(cluster, stack):
    with cluster.client(1) as client:
        names = [each["name"] for each in client.get(f"/api/stacks/{stack}?consistent=true").json()["data"]["services"]]
        apps = {name: client.get(f"/api/apps/{name}?namespace={stack}").json()["data"] for name in names}
    return {name: app["env"].get("VERSION") for name, app in apps.items()}


def click_plan(page, **services):
    page.get_by_label("File", exact=True).fill(yaml.safe_dump({"services": services}))
    page.get_by_role("button", name="Show the plan").click()


def click_deploy(page, **services):
    click_plan(page, **services)
    page.get_by_role("button", name="Deploy", exact=True).click()


@pytest.fixture
def stack(cluster):
    yield "store"
    with cluster.client(1) as client:
        client.delete("/api/stacks/store").raise_for_status()


def test_a_stack_survives_a_broken_rename_and_a_cancel_and_rolls_back_to_any_deploy(open_page, cluster, stack):
    page = open_page("deploy/compose")
    result = page.locator(".rollout")
    page.get_by_role("textbox", name="Stack").fill(stack)
    click_deploy(page, api=service(1), web=service(1))
    expect(result).to_contain_text("Deploy succeeded")

    open_tab(page, "Settings")
    click_deploy(page, api=service(2), front=BROKEN)
    for text in ("Deploy failed", "Rolled back to the previous deploy", "exited with code 3", MARKUP):
        expect(result).to_contain_text(text)
    assert read_versions(cluster, stack) == {"api": "1", "web": "1"}
    assert not list_accessibility_violations(page)

    open_tab(page, "Settings")
    expect(page.get_by_role("note")).to_contain_text("This file is not what is running")
    expect(page.get_by_label("File", exact=True)).to_have_value(re.compile("front"))
    never_ready = {"test": ["CMD", "false"], "interval": "1s", "start_period": "1h"}
    click_deploy(page, api=service(3), web=service(1), slow=service(3, healthcheck=never_ready))
    expect(result).to_contain_text("2 of 3 services done")
    expect(result.locator(".outcome")).to_contain_text("slow")
    assert not list_accessibility_violations(page)
    result.get_by_role("button", name="Cancel deploy").click()
    page.get_by_role("dialog").get_by_role("button", name="Cancel deploy").click()
    expect(result).to_contain_text("Deploy rolled back")
    assert read_versions(cluster, stack) == {"api": "1", "web": "1"}

    open_tab(page, "Settings")
    click_deploy(page, api=service(4))
    expect(result).to_contain_text("Deploy succeeded")
    assert read_versions(cluster, stack) == {"api": "4"}

    open_tab(page, "Deploys")
    rows = page.get_by_role("table", name="deploys").locator("tbody tr")
    results = ["#4.*succeeded.*current.*admin.*delete web", "#3.*rolled back", "#2.*rolled back", "#1.*create api"]
    expect(rows).to_have_text([re.compile(each) for each in results])
    assert not list_accessibility_violations(page)
    page.get_by_role("link", name="#2").click()
    load(page, page.url)
    expect(result).to_contain_text(MARKUP)
    expect(page.locator(".plan").first).to_contain_text("front")

    open_tab(page, "Deploys")
    page.get_by_role("button", name="Roll back to this deploy").click()
    expect(page.get_by_label("Keep the current secrets")).to_be_checked()
    page.get_by_role("dialog").get_by_role("button", name="Roll back").click()
    page.wait_for_url(f"**/stacks/{stack}")
    open_tab(page, "Deploys")
    expect(rows.first).to_have_text(re.compile("#5.*succeeded.*rollback: to deploy 1"))
    assert read_versions(cluster, stack) == {"api": "1", "web": "1"}


def test_broken_settings_of_a_catalog_app_are_rolled_back_as_a_whole(open_page, cluster, stack):
    web = service("${RELEASE:?}", command=["sh", "-c", "test $$VERSION = 1 && exec sleep 600"])
    files = {"store.yaml": yaml.safe_dump({"services": {"api": service("${RELEASE:?}"), "web": web}})}
    with cluster.client(1) as client:
        client.put("/api/catalog/sources/shops", json={"template_files": files}).raise_for_status()
        try:
            for query, release, verb, headline in (
                ("", "1", "Install", "Deploy succeeded"),
                (f"?stack={stack}", "2", "Update", "Rolled back to the previous deploy"),
            ):
                page = open_page(f"catalog/templates/shops/store{query}")
                page.get_by_label("RELEASE").fill(release)
                page.get_by_role("button", name="Show the plan").click()
                page.get_by_role("button", name=verb, exact=True).click()
                expect(page.locator(".rollout")).to_contain_text(headline)
                assert read_versions(cluster, stack) == {"api": "1", "web": "1"}
        finally:
            client.delete("/api/catalog/sources/shops").raise_for_status()


def test_a_cluster_with_older_nodes_still_deploys_after_a_warning(open_page, cluster, stack):
    def serve(socket):
        node = socket.connect_to_server()

        def ask(text):
            message = json.loads(text)
            if not (message.get("body") or {}).get("atomic"):
                node.send(text)
                return
            error = {"code": "CONFLICT", "message": refuse_feature_level(5, 6).message}
            socket.send(json.dumps({"id": message["id"], "status": 409, "body": {"error": error}}))

        socket.on_message(ask)

    page = open_page("deploy/compose", prepare=lambda page: page.route_web_socket(re.compile("/api/requests"), serve))
    page.get_by_role("textbox", name="Stack").fill(stack)
    click_plan(page, web=service(1))
    expect(page.locator(".plan")).to_contain_text("this deploy is applied all at once")
    page.get_by_role("button", name="Deploy", exact=True).click()
    expect(page.locator(".rollout")).to_contain_text("Deploy succeeded")


@pytest.mark.soak
def test_a_rollback_keeps_the_secrets_unless_that_is_deselected(open_page, cluster, stack, tmp_path):
    def run(*words):
        assert (done := cluster.cli(1, *words)).returncode == 0, done.stderr

    for version in (1, 2):
        (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": service(version)}}))
        run("stack", "deploy", stack, "-f", str(tmp_path / "compose.yaml"))
        if version == 1:
            run("env", "set", "-n", stack, "--service", "web", "--secret", "TOKEN=leaked")
    run("env", "set", "-n", stack, "--service", "web", "--secret", "TOKEN=rotated")
    page = open_page(f"stacks/{stack}")
    page.get_by_role("button", name="Roll back", exact=True).click()
    dialog = page.get_by_role("dialog")
    keep = dialog.get_by_label("Keep the current secrets")
    expect(keep).to_be_checked()
    expect(dialog).to_contain_text("--keep-secrets")
    keep.uncheck()
    expect(dialog).to_contain_text("these secrets return to an earlier value: TOKEN of web")
    assert "leaked" not in dialog.inner_text()
    keep.check()
    expect(dialog).to_contain_text("returns to deploy 2")
    assert not list_accessibility_violations(page)
    dialog.get_by_role("button", name="Roll back").click()
    expect(page.get_by_text(f"Rolling back {stack}")).to_be_visible()
    run("stack", "wait", stack)
    assert read_versions(cluster, stack) == {"web": "1"}
    with cluster.client(1) as client:
        plan = client.post(f"/api/stacks/{stack}/undo", json={"deploy": 2, "dry_run": True}).json()["data"]
    assert "variables: TOKEN of web" in plan["changes"]
