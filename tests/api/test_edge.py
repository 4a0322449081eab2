"""Tests the API behind load balancers and reverse proxies, and its CORS and origin checks."""

from ipaddress import ip_network
from typing import Any

import pytest
import trio
from quart.testing.connections import WebsocketResponseError

from tests.api.conftest import World

PAGE = "https://app.example"
BALANCER = {"client": ("10.0.0.1", 1)}


async def make_edge_world(**settings: Any) -> World:
    world = World(**settings)
    await world.found()
    return world


async def test_health_checks_and_metrics_do_not_count_against_the_rate_limit() -> None:
    world = await make_edge_world(requests_per_ip_per_minute=3, requests_per_user_per_hour=2)
    client, admin = world.app.test_client(), await world.login()
    for _ in range(10):
        answer = await client.get("/api/health")
        assert (answer.status_code, answer.headers["X-RateLimit-Remaining"]) == (200, "3")
        assert (await client.get("/api/metrics", headers=admin)).status_code == 200
        assert (await client.get("/api/containers/web.1/metrics", headers=admin)).status_code == 404
    assert (await client.get("/api/apps", headers=admin)).status_code == 200
    assert (await client.get("/api/apps", headers=admin)).status_code == 200
    assert (await client.get("/api/apps", headers=admin)).status_code == 429
    assert (await client.get("/api/health")).status_code == 200


async def test_clients_behind_a_trusted_proxy_are_distinguished() -> None:
    """The rate limit, the lockout and the audit log use the forwarded address."""
    world = await make_edge_world(requests_per_ip_per_minute=8, trusted_proxies=(ip_network("10.0.0.0/8"),))
    client, admin = world.app.test_client(), await world.login()

    async def login(address: str, password: str) -> int:
        body = {"username": "vera", "password": password}
        headers = {"X-Forwarded-For": address}
        answer = await client.post("/api/auth/login", json=body, headers=headers, scope_base=BALANCER)
        return answer.status_code

    assert [await login("192.0.2.1", "wrong") for _ in range(9)] == [401] * 5 + [429] * 4
    assert await login("192.0.2.2", "vera-password") == 200
    await world.app.journal.flush()
    records = (await (await client.get("/api/audit", headers=admin)).get_json())["data"]["records"]
    assert {record["address"] for record in records if record["user_id"] == "vera"} == {"192.0.2.1", "192.0.2.2"}


async def test_a_page_of_an_allowed_origin_may_use_the_api() -> None:
    world = await make_edge_world(cors_origins=frozenset({PAGE}), requests_per_ip_per_minute=3)
    client = world.app.test_client()
    preflight = {
        "Origin": PAGE,
        "Access-Control-Request-Method": "PUT",
        "Access-Control-Request-Headers": "authorization",
    }
    for _ in range(5):
        answer = await client.options("/api/apps/web", headers=preflight)
        assert answer.status_code == 204
    assert answer.headers["Access-Control-Allow-Origin"] == PAGE
    assert answer.headers["Access-Control-Allow-Headers"] == "authorization"
    assert "PUT" in answer.headers["Access-Control-Allow-Methods"]
    # Error responses also need the headers, or the page could not read the error.
    for path, status in {"/api/health": 200, "/api/apps": 401, "/api/nothing": 404}.items():
        answer = await client.get(path, headers={"Origin": PAGE})
        assert answer.status_code == status
        assert answer.headers["Access-Control-Allow-Origin"] == PAGE
        assert answer.headers["Access-Control-Allow-Credentials"] == "true"
        assert "Origin" in answer.headers["Vary"]


@pytest.mark.parametrize("origins", [frozenset(), frozenset({PAGE})])
async def test_pages_of_other_origins_get_no_cors_headers(origins: frozenset[str]) -> None:
    world = await make_edge_world(cors_origins=origins)
    client, headers = world.app.test_client(), {"Origin": "https://elsewhere.example"}
    answer = await client.options("/api/apps", headers={**headers, "Access-Control-Request-Method": "GET"})
    assert answer.status_code == 405
    assert "Access-Control-Allow-Origin" not in answer.headers
    assert "Access-Control-Allow-Origin" not in (await client.get("/api/health", headers=headers)).headers


async def test_streams_have_cors_headers() -> None:
    world = await make_edge_world(cors_origins=frozenset({PAGE}))
    headers = {**await world.login(), "Origin": PAGE, "Last-Event-ID": "e1.0.0"}
    with trio.fail_after(5):
        async with world.app.test_client().request("/api/stream/events", headers=headers) as connection:
            await connection.send_complete()
            await connection.receive()
            world.app.closing.close()
    assert connection.headers is not None
    assert connection.headers["Access-Control-Allow-Origin"] == PAGE


@pytest.mark.parametrize("origin", [None, PAGE, "http://localhost"])
async def test_websockets_are_accepted_from_allowed_origins_and_without_an_origin(origin: str | None) -> None:
    world = await make_edge_world(cors_origins=frozenset({PAGE}))
    with trio.fail_after(5):
        async with open_websocket(world, await world.login(), origin) as socket:
            assert "id" in await socket.receive_json()


async def test_websockets_from_other_origins_are_refused() -> None:
    """Browsers send no preflight request for a WebSocket, so the server must check the origin."""
    world = await make_edge_world(cors_origins=frozenset({PAGE}))
    async with open_websocket(world, await world.login(), "https://elsewhere.example") as socket:
        with pytest.raises(WebsocketResponseError) as caught:
            await socket.receive()
    assert caught.value.response.status_code == 403


def open_websocket(world: World, headers: dict[str, str], origin: str | None) -> Any:
    headers = {**headers, "Host": "localhost", **({} if origin is None else {"Origin": origin})}
    return world.app.test_client().websocket("/api/ws?since=e1.0.0", headers=headers)
