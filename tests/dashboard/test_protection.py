"""Tests the display of durable responses and of files lost in a failover. The retained copy is a mock."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.dashboard.conftest import MARKUP

pytestmark = pytest.mark.browser

_AT = "2026-03-01T14:09:41Z"
_COPY = {"id": "3f9a", "volume": "files", "namespace": "default", "node_id": "node-1", "status": "present", "bytes": 9}
_COPY |= {"reason": "1 file only in this copy", "kept_at": _AT, "unreplicated": {"missing": 1}}
_FILE = {"path": f"/{MARKUP}", "change": "missing", "bytes": 2048, "modified_at": _AT, "recoverable": True}


def test_missing_files_are_listed_and_copied_back(open_page):
    listing = {"files": [_FILE], "total": 1}
    responses = {"/kept-copies": {"kept_copies": [_COPY]}, "/kept-copies/3f9a/files": listing}
    responses["/kept-copies/3f9a/recover"] = {"recovered": 1}

    def serve(socket):
        node = socket.connect_to_server()

        def receive(text):
            request = json.loads(text)
            if (data := responses.get(request.get("path", "").partition("?")[0])) is None:
                return node.send(text)
            if "recovered" in data:
                listing.update(files=[], total=0)
            response = {"id": request["id"], "status": 200, "tag": None, "index": 1, "body": {"data": data}}
            return socket.send(json.dumps(response))

        socket.on_message(receive)

    page = open_page("kept-copies", prepare=lambda page: page.route_web_socket(re.compile("/api/requests"), serve))
    page.get_by_role("button", name="Files").click()
    expect(page.get_by_role("table", name="unreplicated files")).to_contain_text(MARKUP)
    page.get_by_role("button", name="Copy missing files back").click()
    expect(page.get_by_text("The volume has all files again.")).to_be_visible()


def test_a_stack_shows_that_its_durable_responses_are_not_in_effect(open_page, cluster):
    route = {"domain": "durable.localhost", "port": 80, "tls": "off", "durable_responses": True}
    web = {"image": "busybox", "deploy": {"replicas": 0}, "x-hivemind": {"routes": [route]}}
    with cluster.client(1) as client:
        client.put("/api/stacks/durable", json={"compose": {"services": {"web": web}}}).raise_for_status()
        page = open_page("stacks/durable/data")
        expect(page.get_by_text("Not in effect: no volume has a replica on another node.")).to_be_visible()
        expect(page.get_by_text("Each write waits for replication")).to_be_visible()
        client.delete("/api/stacks/durable").raise_for_status()
