"""Tests the HTTP requests to an app, from the access logs of all nodes."""

from typing import Any

from runtime.proxy.access_log_types import HandledRequest, RequestQuery
from tests.api.conftest import World


def make_handled_request(at_s: float, path: str) -> HandledRequest:
    return HandledRequest(
        ended_at_s=at_s,
        client="192.0.2.1",
        method="GET",
        domain="shop.example",
        path=path,
        status=200,
        replica="web.1.0a",
        response_s=0.01,
        duration_s=0.02,
        sent_bytes=100,
        protocol="HTTP/2.0",
        agent="curl",
        complete=True,
    )


async def test_recent_requests_are_merged_from_all_nodes(admin: Any, world: World) -> None:
    await world.deploy("web")
    await world.add_node("node-2")
    world.requests.handled = {
        "node-1": [make_handled_request(1.0, "/a"), make_handled_request(3.0, "/c")],
        "node-2": [make_handled_request(2.0, "/b")],
    }
    answer = await admin.get("/apps/web/requests?limit=2&status=2xx&since=0")
    assert [(each["node_id"], each["path"]) for each in answer["requests"]] == [("node-2", "/b"), ("node-1", "/c")]
    assert set(world.requests.asked) == {RequestQuery(namespace="default", app="web", limit=2, since_s=0.0, status="2")}
    status, error = await admin.send("GET", "/apps/web/requests?status=ok")
    assert (status, "expected a status such as 404" in error["message"]) == (400, True)
    assert (await admin.send("GET", "/apps/none/requests"))[0] == 404
