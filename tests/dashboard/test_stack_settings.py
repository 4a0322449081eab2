"""What the forms change in a stack is a setting, which the next deploy keeps."""

from __future__ import annotations

from typing import Any

import pytest
from playwright.sync_api import expect

from tests.dashboard.conftest import MARKUP
from tests.support.browser import load
from tests.support.waiting import wait_until

pytestmark = pytest.mark.browser
FILE = "services:\n  web: {image: busybox, command: [sleep, '600'], environment: {GREETING: '${GREETING:-hello}'}}\n"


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
        page = open_page("stacks/kiosk/settings")
        dialog, home = page.get_by_role("dialog"), page.url
        page.get_by_role("button", name="Set a variable").click()
        dialog.get_by_label("Name", exact=True).fill("GREETING")
        dialog.get_by_label("Value").fill(MARKUP)
        dialog.get_by_role("button", name="Save").click()
        wait_for_deploy(2)
        expect(page.get_by_role("list", name="variables")).to_contain_text(f"GREETING={MARKUP}")

        page.get_by_role("link", name="Add a service").click()
        page.get_by_label("Name", exact=True).fill("api")
        page.get_by_label("Image", exact=True).fill("hivemind/whoami")
        page.get_by_label("Ports").fill("8080")
        submit("Deploy")
        wait_for_deploy(3)

        load(page, home)
        page.get_by_role("button", name="Add a domain").click()
        dialog.get_by_label("Domain", exact=True).fill("kiosk.test")
        dialog.get_by_label("App", exact=True).select_option("kiosk/api")
        dialog.get_by_label("HTTPS").uncheck()
        dialog.get_by_role("button", name="Add", exact=True).click()
        wait_for_deploy(4)

        load(page, f"{cluster.node(1).url}/deploy?app=web&namespace=kiosk")
        page.get_by_label("Environment", exact=True).fill(f"GREETING={MARKUP}\nMODE=fast")
        page.get_by_label("Memory limit").fill("64M")
        submit("Update")
        wait_for_deploy(5)
        page.get_by_role("button", name="Scale").click()
        dialog.get_by_label("Replicas").fill("2")
        dialog.get_by_role("button", name="Scale").click()
        wait_for_deploy(6)

        deploy(FILE.replace("600", "601"))
        wait_for_deploy(7)
        web, api = (get(f"/apps/{name}?namespace=kiosk") for name in ("web", "api"))
        assert (web["env"], web["replicas"]) == ({"GREETING": MARKUP, "MODE": "fast"}, 2)
        assert (web["resources"]["memory_limit"], api["domains"]) == ("64M", ["kiosk.test"])

        load(page, home)
        expect(page.get_by_role("list", name="services")).to_contain_text("replicas 2, memory limit 64M")
        page.get_by_role("list", name="domains").get_by_role("button", name="Remove").click()
        dialog.get_by_role("button", name="Remove").click()
        wait_for_deploy(8)
        expect(page.get_by_role("list", name="domains")).to_have_text("No domains.")
        client.delete("/api/stacks/kiosk?volumes=true&secrets=true").raise_for_status()
