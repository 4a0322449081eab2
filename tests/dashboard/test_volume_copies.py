"""Tests volume replicas in the dashboard. The responses about a lost writer are recorded from the in-memory API."""

import json
import re
from typing import Any

import pytest
import trio
from playwright.sync_api import WebSocketRoute, expect

from tests.api.conftest import Client
from tests.api.copied_volumes import CopyWorld
from tests.dashboard.conftest import MARKUP
from tests.dashboard.test_resources import submit_dialog

pytestmark = pytest.mark.browser


def test_a_volume_is_created_with_replicas_and_changed(open_page: Any, cluster: Any) -> None:
    def read_policy() -> list[Any]:
        with cluster.client(1) as client:
            volume = client.get("/api/volumes/ledger").json()["data"]
        return [volume[field] for field in ("copies", "max_loss", "failover", "size")]

    page = open_page("volumes")
    submit_dialog(page, "New volume", {"Name": "ledger", "Size": "1G", "Copies": "9", "Maximum loss": "30s"})
    expect(page.get_by_text("has fewer than 9 copies")).to_be_visible()
    expect(page.get_by_text("0 of 9")).to_be_visible()
    assert read_policy() == [9, 30, "auto", "1G"]

    page.get_by_role("button", name="Edit").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Copies").fill("2")
    dialog.get_by_label("Size").fill("")
    dialog.get_by_label("Failover").select_option("manual")
    expect(dialog).to_contain_text("volume update ledger --copies 2 --failover manual --size 0")
    dialog.get_by_role("button", name="Save").click()
    expect(page.get_by_text("0 of 2")).to_be_visible()
    assert read_policy() == [2, 30, "manual", None]
    expect(open_page("volumes").get_by_role("row", name="ledger")).to_contain_text("0 of 2")
    submit_dialog(page, "Delete")
    expect(page.get_by_text("ledger deleted")).to_be_visible()


async def record_failover() -> tuple[Any, Any, Any]:
    """Return a volume whose writer is lost, the plan of its promotion, and the volume after that."""
    world = await CopyWorld().start()
    admin = Client(world, await world.login())
    await world.copy("data", mirrors=("node-2", "node-3"), unfenced="db has the host's network")
    del world.volumes.rounds["node-3"]
    await world.lose("node-1")
    await world.delay_failover("data", MARKUP)
    before = await admin.get("/volumes/data")
    plan = (await admin.send("POST", "/volumes/data/promote"))[1]
    await world.finish_failover("data", "node-2")
    return before, plan, await admin.get("/volumes/data")


def test_a_replica_is_promoted_after_its_data_loss_is_shown(open_page: Any) -> None:
    before, plan, after = trio.run(record_failover)
    orders: list[Any] = []

    def serve(socket: WebSocketRoute) -> None:
        node = socket.connect_to_server()

        def receive(text: str | bytes) -> None:
            request = json.loads(text)
            path = request.get("path", "").partition("?")[0]
            if path == "/volumes/data/promote":
                orders.extend([] if request["body"].get("dry_run") else [request["body"]])
            elif path != "/volumes/data":
                return node.send(text)
            body = {"data": plan if path.endswith("promote") else after if orders else before}
            return socket.send(json.dumps({"id": request["id"], "status": 200, "tag": None, "index": 1, "body": body}))

        socket.on_message(receive)

    page = open_page("volumes/data", prepare=lambda page: page.route_web_socket(re.compile("/api/requests"), serve))
    copies = page.get_by_role("table", name="copies", exact=True)
    expect(copies.get_by_role("row", name="node-2")).to_contain_text("1.0 s")
    expect(copies.get_by_role("row", name="node-3")).to_contain_text(re.compile(r"unknown\s*unknown"))
    expect(page.get_by_text(f"No automatic failover: {MARKUP}")).to_be_visible()
    page.get_by_role("button", name="Promote").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("combobox").select_option("node-2")
    expect(dialog).to_contain_text("lacks what was written to volume data after 2025-06-15T15:06:39Z")
    expect(dialog).to_contain_text("is not fenced")
    assert orders == []
    dialog.get_by_role("button", name="Promote").click()
    expect(page.get_by_text("from node-1 to node-2, with the data up to")).to_be_visible()
    expect(page.get_by_role("button", name="Promote")).to_be_hidden()
    assert orders == [{"node": "node-2"}]
