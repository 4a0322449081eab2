"""Tests the dialog that upgrades the cluster."""

import json
import re

import msgspec
import pytest
from playwright.sync_api import Page, WebSocketRoute, expect

from api.interfaces.upgrade import NodeUpgrade, Upgrade

pytestmark = pytest.mark.browser


def make_upgrade(status: str, node_status: str, **fields) -> dict:
    same = {"method": "script", "version": "0.1.0", "digest": "0" * 64}
    nodes = [
        NodeUpgrade(node_id="m2", status=node_status, **same, **fields),
        NodeUpgrade(node_id="m3", status="manual", message="it has the Debian package", command="apt install", **same),
    ]
    begun = {"id": ""} if status == "planned" else {"id": "1", "backup": "/var/lib/hivemind/upgrades/1.backup"}
    known = {"source": "m1", "version": "0.2.0", "digest": "1" * 64, "started_at": "2026-03-01T09:15:00Z"}
    return msgspec.to_builtins(Upgrade(status=status, nodes=nodes, **known, **begun))


def test_a_cluster_with_one_version_has_nothing_to_upgrade(open_page) -> None:
    page = open_page("nodes")
    page.get_by_role("button", name="Upgrade").click()
    expect(page.get_by_role("dialog")).to_contain_text("All nodes run the same version.")
    expect(page.get_by_role("button", name="Back up and upgrade")).to_have_count(0)


def test_an_upgrade_is_planned_followed_and_explained(open_page) -> None:
    """The daemons of these tests are not installed, so the upgrade's answers are given."""
    started, present = [], [make_upgrade("running", "upgrading", message="restarting")]

    def serve(socket: WebSocketRoute) -> None:
        node = socket.connect_to_server()

        def ask(text: str | bytes) -> None:
            message = json.loads(text)
            is_read = message.get("method") == "GET"
            if "/cluster/upgrade" not in message.get("path", "") or (is_read and not started):
                node.send(text)
                return
            is_dry = not is_read and message["body"].get("dry_run")
            if not is_read and not is_dry:
                started.append(message["body"])
            data = make_upgrade("planned", "waiting") if is_dry else present[-1]
            socket.send(json.dumps({"id": message["id"], "status": 200, "body": {"data": data}}))

        socket.on_message(ask)

    def prepare(page: Page) -> None:
        page.route_web_socket(re.compile("/api/requests"), serve)

    page = open_page("nodes", prepare=prepare)
    page.get_by_role("button", name="Upgrade").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("apt install")
    dialog.get_by_role("button", name="Back up and upgrade").click()
    expect(dialog).to_contain_text("restarting")
    expect(dialog).to_contain_text("1.backup")
    assert started == [{"source": "m1"}]
    present.append(make_upgrade("failed", "rolled_back", message="it ended", log=["<b>ImportError</b>"]))
    expect(dialog).to_contain_text("<b>ImportError</b>")
    expect(dialog.get_by_role("button", name="Stop after this node")).to_have_count(0)
