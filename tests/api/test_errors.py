"""Tests the status, code and envelope of each kind of error."""

from types import SimpleNamespace
from typing import Any

import pytest
import trio
from structlog.testing import capture_logs

from api.http.errors import Conflict, InternalError, to_api_error
from consensus.log.errors import OutcomeUnknown, Unavailable


async def test_an_unknown_path_or_method_gets_an_error_response(admin: Any) -> None:
    status, body, _ = await admin.request("GET", "/nothing/here")
    assert (status, body["success"], body["error"]["code"]) == (404, False, "resource_not_found")
    status, body, headers = await admin.request("PATCH", "/apps")
    assert (status, body["error"]["code"]) == (405, "method_not_allowed")
    assert headers["Allow"] == "GET, HEAD"
    for path in ("/apps/", "//apps", "/apps/a/b/c", "/containers/%2e%2e"):
        assert (await admin.send("GET", path))[0] == 404, path


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b'{"name": "web", }', "the body is not JSON: "),
        (b"", "expected a JSON body, got none"),
        (b"[]", "expected `object`, got `array`"),
        (b'{"name": "a\xff"}', "the body is not UTF-8 (byte 11)"),
        (b"[" * 100_000, "expected"),
        (b'{"name": 1}', "name: expected `str`, got `int`"),
    ],
)
async def test_a_malformed_body_is_400_with_the_reason(admin: Any, world: Any, body: bytes, message: str) -> None:
    headers = {**admin.headers, "Content-Type": "application/json"}
    answer = await world.app.test_client().post("/api/restart", data=body, headers=headers)
    error = (await answer.get_json())["error"]
    assert (answer.status_code, error["code"]) == (400, "invalid_request"), error
    assert message in error["message"]


async def test_another_media_type_is_415(admin: Any, world: Any) -> None:
    headers = {**admin.headers, "Content-Type": "text/yaml"}
    answer = await world.app.test_client().post("/api/restart", data=b"name: x", headers=headers)
    assert answer.status_code == 415
    assert (await answer.get_json())["error"]["code"] == "unsupported_media_type"


async def test_a_body_that_is_too_large_is_413(make_world: Any, make_client: Any) -> None:
    world = make_world(body_limit_bytes=100)
    await world.found()
    client = make_client(world, await world.login())
    status, error = await client.send("POST", "/restart", {"name": "x" * 100})
    assert (status, error["code"]) == (413, "payload_too_large")


async def test_a_missing_leader_is_503_with_retry_after(admin: Any, world: Any) -> None:
    async def unavailable(command: Any, **options: Any) -> Any:
        raise Unavailable("the cluster has no leader now", retry_after_s=1.2)

    world.proposer.propose = unavailable
    status, body, headers = await admin.request("POST", "/restart", {"name": "web"})
    assert (status, body["error"]["code"], headers["Retry-After"]) == (503, "unavailable", "2")
    world.cluster.leader_id = None
    status, body, headers = await admin.request("GET", "/apps?consistent=true")
    assert (status, body["error"]["code"], headers["Retry-After"]) == (503, "unavailable", "3")
    assert headers["X-Hivemind-Leader"] == ""
    assert (await admin.send("GET", "/apps"))[0] == 200


async def test_an_unknown_outcome_is_504(admin: Any, world: Any) -> None:
    async def unknown(command: Any, **options: Any) -> Any:
        raise OutcomeUnknown("no response came")

    world.proposer.propose = unknown
    status, error = await admin.send("POST", "/restart", {"name": "web"})
    assert (status, error["code"]) == (504, "timeout")


async def test_an_unexpected_exception_is_500_without_its_details(admin: Any, world: Any) -> None:
    async def broken(command: Any, **options: Any) -> Any:
        raise ZeroDivisionError("secret detail")

    world.proposer.propose = broken
    status, error = await admin.send("POST", "/restart", {"name": "web"})
    assert (status, error["code"]) == (500, "internal_error")
    assert "secret" not in error["message"]
    assert isinstance(to_api_error(ExceptionGroup("many", [ValueError(), KeyError()])), InternalError)


async def test_a_consistent_read_waits_for_a_read_barrier(admin: Any, world: Any) -> None:
    await admin.get("/apps?consistent=true")
    await admin.get("/apps?consistent=false")
    await admin.get("/nodes/node-1?consistent=true")
    assert world.cluster.barriers == 2
    status, error = await admin.send("GET", "/apps?consistent=perhaps")
    assert (status, "consistent" in error["message"]) == (400, True)


async def test_unknown_parameters_are_reported(admin: Any) -> None:
    for path in ("/nodes/node-1?colour=red", "/apps?colour=red", "/health?colour=red"):
        status, error = await admin.send("GET", path)
        assert (status, "'colour'" in error["message"]) == (400, True), path
    status, error = await admin.send("GET", "/apps?limit=1&limit=2")
    assert (status, "'limit' is given twice" in error["message"]) == (400, True)


async def test_every_response_has_the_replica_headers(admin: Any) -> None:
    for method, path in (("GET", "/apps"), ("GET", "/nothing"), ("GET", "/metrics"), ("POST", "/deploy")):
        _, _, headers = await admin.request(method, path)
        assert headers["X-Hivemind-Leader"] == "node-1"
        assert headers["X-Hivemind-Last-Contact-Ms"] == "12"
        assert int(headers["X-Hivemind-Index"]) > 0


async def test_the_rate_limit_of_an_address_matches_the_api_reference(make_world: Any, make_client: Any) -> None:
    world = make_world(requests_per_ip_per_minute=5)
    await world.found()
    client = make_client(world, await world.login())
    for left in (4, 3, 2, 1, 0):
        status, _, headers = await client.request("GET", "/apps")
        assert (status, headers["X-RateLimit-Limit"], headers["X-RateLimit-Remaining"]) == (200, "5", str(left))
    status, body, headers = await client.request("GET", "/apps")
    assert (status, body["error"]["code"]) == (429, "rate_limit_exceeded")
    wait_s = int(headers["Retry-After"])
    assert body["error"]["message"].startswith(
        f"Rate limit exceeded. Try again in {wait_s} seconds. Each address has 5"
    )
    assert int(headers["X-RateLimit-Reset"]) > world.clock.now_s
    world.clock.now_s += wait_s
    assert (await client.send("GET", "/apps"))[0] == 200


async def test_each_user_has_a_separate_hourly_limit(make_world: Any, make_client: Any) -> None:
    world = make_world(requests_per_user_per_hour=3)
    await world.found()
    client = make_client(world, await world.login("vera"))
    other = make_client(world, await world.login("olga"))
    assert [(await client.send("GET", "/apps"))[0] for _ in range(4)] == [200, 200, 200, 429]
    assert (await other.send("GET", "/apps"))[0] == 200


@pytest.mark.parametrize("is_refused", [False, True])
async def test_a_client_disconnect_is_not_an_internal_error(world: Any, monkeypatch: Any, is_refused: bool) -> None:
    async def wait_in_tasks(*_: Any) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep_forever)
            scope.cancel()
            if is_refused:
                raise Conflict("it is in use")

    monkeypatch.setattr(world.app, "_route_request", wait_in_tasks)
    request = SimpleNamespace(scope={"client": ("10.0.0.9", 1), "headers": []}, headers={})
    with capture_logs() as logs, trio.CancelScope() as scope:
        await world.app.handle_request(request)
    assert (scope.cancelled_caught, logs) == (True, [])


def test_a_failed_import_advises_a_restart_without_its_details() -> None:
    message = str(to_api_error(ImportError("cannot import name 'private'")))
    assert "restart the daemon" in message
    assert "private" not in message
