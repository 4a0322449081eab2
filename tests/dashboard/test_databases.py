"""Tests databases in the dashboard. The test cluster runs no PostgreSQL, so its responses are mocked."""

import json
import re
from typing import Any

import pytest
from playwright.sync_api import WebSocketRoute, expect

from tests.dashboard.conftest import MARKUP

pytestmark = pytest.mark.browser

_FIRST, _LAST = "2026-02-23T03:00:04Z", "2026-03-01T14:09:41Z"
_ARCHIVE = {"schedule": "nightly", "state": "failing", "archived_until": _LAST, "pending_bytes": 0, "problem": MARKUP}
_DATABASE = {
    "name": "ledger",
    "namespace": "default",
    "version": 17,
    "volume": "data",
    "node_id": "node-1",
    "upgrade": {
        "id": "0",
        "image": "postgres:18",
        "stage": "checked",
        "message": "It fits",
        "warnings": [f"Slots are dropped: {MARKUP}"],
        "started_at": _LAST,
        "finished_at": _LAST,
    },
    "protection": "synchronous",
    "confirmed_by": "node-2",
    "without_copy": "continue",
    "lag_bytes": 2048,
    "message": "",
    "archives": [_ARCHIVE],
}
_ORIGIN = {"history": "3f9a1c07", "is_latest": True, "cluster_id": "c1", "node_id": "node-9", "size_bytes": 8 << 20}
_ANSWERS = {
    "/databases": {"databases": [_DATABASE]},
    "/databases/ledger": _DATABASE,
    "/databases/ledger/restore-ranges": {
        "ranges": [
            {"schedule": "nightly", "first": _FIRST, "last": _LAST, "is_present": True, **_ORIGIN},
            {"schedule": "nightly", "first": _LAST, "last": _LAST, "is_present": False, "history": "ffffffff"},
        ],
        "problems": [],
    },
    "/databases/ledger/restore": {
        "name": "ledger",
        "message": "Database ledger loses all later commits",
        "warnings": ["a backup is damaged"],
    },
    "/databases/ledger/upgrade": {"id": "1", "warnings": []},
}


def test_a_database_is_restored_and_its_upgrade_is_checked(open_page: Any, cluster: Any) -> None:
    orders: list[Any] = []

    def serve(socket: WebSocketRoute) -> None:
        node = socket.connect_to_server()

        def receive(text: str | bytes) -> None:
            request = json.loads(text)
            if (data := _ANSWERS.get(request.get("path", "").partition("?")[0])) is None:
                return node.send(text)
            if request.get("body") and not request["body"].get("dry_run"):
                orders.append(request["body"])
            answer = {"id": request["id"], "status": 200, "tag": None, "index": 1, "body": {"data": data}}
            return socket.send(json.dumps(answer))

        socket.on_message(receive)

    with cluster.client(1) as client:
        app = {"name": "ledger", "image": "postgres:17", "replicas": 0, "database": "postgres"}
        client.post("/api/deploy", json=app).raise_for_status()
    page = open_page("databases", prepare=lambda page: page.route_web_socket(re.compile("/api/requests"), serve))
    expect(page.get_by_role("row", name="ledger")).to_contain_text(re.compile("synchronous.*node-2.*2.0 KiB"))
    page.get_by_role("link", name="ledger").click()
    expect(page.get_by_role("table", name="archives")).to_contain_text(MARKUP)

    expect(page.get_by_role("table", name="ranges")).to_contain_text(
        re.compile("latest.*3f9a1c07.*c1.*node-9.*8.0 MiB")
    )

    page.get_by_role("button", name="Restore").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("--to latest")
    expect(dialog).to_contain_text("a backup is damaged")
    dialog.get_by_label("Restore to").select_option("time")
    dialog.get_by_label("History").select_option("3f9a1c07")
    expect(dialog).to_contain_text("That is 2026-03-01 14:09:41 UTC")
    dialog.get_by_label("Restore into").select_option("replace")
    expect(dialog).to_contain_text("Database ledger loses all later commits")
    assert orders == []
    dialog.get_by_role("button", name="Replace").click()
    expect(dialog).to_be_hidden()

    page.get_by_role("button", name="Upgrade").click()
    expect(dialog).to_contain_text(f"Slots are dropped: {MARKUP}")
    dialog.get_by_label("Image").fill("postgres:18.1")
    expect(dialog).to_contain_text("Run the check first")
    dialog.get_by_label("Image").fill("postgres:18")
    dialog.get_by_label("Only check").check()
    dialog.get_by_role("button", name="Check", exact=True).click()
    expect(page.get_by_text("Check started")).to_be_visible()
    assert orders == [{"to": _LAST, "replace": True, "history": "3f9a1c07"}, {"image": "postgres:18", "check": True}]
    with cluster.client(1) as client:
        client.delete("/api/apps/ledger").raise_for_status()
