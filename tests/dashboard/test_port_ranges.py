"""Tests that pages show a port range as one row."""

from typing import Any

import pytest
from playwright.sync_api import expect

from tests.dashboard.test_pages import visit

pytestmark = pytest.mark.browser


def test_a_range_of_ports_is_one_row(open_page: Any, cluster: Any) -> None:
    ports = [{"container_port": n, "host_port": n + 1000, "protocol": "udp"} for n in range(20_000, 20_100)]
    with cluster.client(1) as client:
        client.post(
            "/api/deploy", json={"name": "turn", "image": "i", "replicas": 0, "ports": ports}
        ).raise_for_status()
        try:
            page = open_page("network/ports")
            expect(page.get_by_role("row").filter(has_text="turn")).to_contain_text(["21000-21099/udp"])
            for path, text in (
                ("apps/turn", "ports 20000-20099 of the container"),
                ("apps/turn/settings", "published on 21000-21099"),
                ("network/services/turn", "20000-20099/udp"),
            ):
                visit(page, path)
                expect(page.locator("main")).to_contain_text(text)
            visit(page, "apps")
        finally:
            client.delete("/api/apps/turn").raise_for_status()
