"""Tests reboots in the dashboard. These daemons are not system services, so they reboot nothing."""

import json
import re
from typing import Any

import pytest
from playwright.sync_api import WebSocketRoute, expect

from tests.dashboard.conftest import MARKUP

pytestmark = pytest.mark.browser


def test_a_refused_reboot_shows_its_reasons(open_page: Any, cluster: Any) -> None:
    page = open_page("nodes")
    page.get_by_role("button", name="Reboot all").click()
    page.get_by_role("dialog").get_by_role("button", name="Reboot all").click()
    expect(page.get_by_role("dialog")).to_contain_text(f"{cluster.node(2).name}: the node cannot reboot its machine")


def test_a_reboot_in_progress_shows_what_it_waits_for(open_page: Any) -> None:
    run = {"status": "running", "nodes": ["a", "b"], "rebooted": ["a"], "node_id": "b", "stage": "draining"}
    reply = {"status": 200, "tag": None, "index": 1, "body": {"data": {"reboot": {**run, "message": MARKUP}}}}

    def serve(socket: WebSocketRoute) -> None:
        node = socket.connect_to_server()

        def receive(text: str | bytes) -> None:
            request = json.loads(text)
            if request.get("path", "").startswith("/cluster/reboot"):
                socket.send(json.dumps({"id": request["id"], **reply}))
            else:
                node.send(text)

        socket.on_message(receive)

    page = open_page("nodes", prepare=lambda page: page.route_web_socket(re.compile("/api/requests"), serve))
    panel = page.locator(".panel", has_text="1 of 2 nodes rebooted")
    expect(panel).to_contain_text(MARKUP)
    expect(panel.get_by_role("button", name="End reboot")).to_be_visible()
