"""Tests floating addresses in the dashboard.

The cluster's daemons share this machine's interfaces and must get no address, so the answers about one are recorded
from the API in memory.
"""

import json
import re
from typing import Any

import pytest
import trio
from playwright.sync_api import WebSocketRoute, expect

from runtime.addresses.rpcs import AddressStatus
from tests.api.conftest import Client, World
from tests.dashboard.conftest import MARKUP
from tests.dashboard.test_resources import submit_dialog

pytestmark = pytest.mark.browser
ADDRESS = "2001:db8::50"


async def record_responses() -> dict[str, Any]:
    """Return the data of the answers by request, in a cluster whose second node cannot hold the address."""
    world = World()
    await world.found()
    await world.add_node("node-2")
    world.addresses.statuses["node-2"] = {ADDRESS: AddressStatus(interface="lan7", problem=MARKUP)}
    world.addresses.silent = {"node-2"}
    admin, one = Client(world, await world.login()), "/addresses/2001%3Adb8%3A%3A50"
    answers = {"POST /addresses": (await admin.send("POST", "/addresses", {"address": ADDRESS}))[1]}
    world.addresses.silent = set()
    for method, path in (("GET", "/addresses"), ("GET", one), ("DELETE", one)):
        answers[f"{method} {path}"] = (await admin.send(method, path))[1]
    return answers


def test_a_validation_error_is_shown_in_the_form(open_page: Any) -> None:
    page = open_page("network/addresses")
    expect(page.get_by_text("No floating addresses yet.")).to_be_visible()
    submit_dialog(page, "New address", {"Address": "127.0.0.50", "Node labels": "role=edge"})
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("hivemind address create 127.0.0.50 --node-label role=edge")
    expect(dialog.get_by_role("alert")).to_contain_text("is a loopback address")


def test_an_address_is_created_shown_and_deleted(open_page: Any) -> None:
    answers = trio.run(record_responses)
    orders: list[tuple[str, Any]] = []

    def serve(socket: WebSocketRoute) -> None:
        node = socket.connect_to_server()

        def receive(text: str | bytes) -> None:
            request = json.loads(text)
            method, path = request.get("method", "GET"), request.get("path", "").partition("?")[0]
            if not path.startswith("/addresses"):
                return node.send(text)
            if method != "GET":
                orders.append((method, request.get("body")))
            body = {"data": answers[f"{method} {path}"]}
            return socket.send(json.dumps({"id": request["id"], "status": 200, "tag": None, "index": 1, "body": body}))

        socket.on_message(receive)

    page = open_page(
        "network/addresses", prepare=lambda page: page.route_web_socket(re.compile("/api/requests"), serve)
    )
    expect(page.get_by_role("row", name=ADDRESS)).to_contain_text(re.compile("held.*no other node is ready.*node-1"))
    submit_dialog(page, "New address", {"Address": ADDRESS, "Interface": "lan7", "Node labels": "zone=zone1"})
    expect(page.get_by_text("only node-1 can hold the address")).to_be_visible()
    page.get_by_role("link", name=ADDRESS).click()
    nodes = page.get_by_role("table", name="nodes", exact=True)
    expect(nodes.get_by_role("row", name="node-1")).to_contain_text("holding")
    expect(nodes.get_by_role("row", name="node-2")).to_contain_text(MARKUP)
    submit_dialog(page, "Delete")
    expect(page).to_have_url(re.compile("network/addresses$"))
    sent = {"address": ADDRESS, "interface": "lan7", "node_selector": {"zone": "zone1"}}
    assert orders == [("POST", sent), ("DELETE", None)]
