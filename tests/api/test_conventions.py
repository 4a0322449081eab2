"""Tests conventions of all endpoints: versions, ETags, idempotency keys, blocking reads and compression."""

import gzip
from typing import Any

import pytest
import trio
import trio.testing
import zstandard

from consensus import commands
from consensus.log.feature_levels import LEVEL


@pytest.mark.parametrize(
    ("accept", "status"),
    [
        ("application/json; version=1.0", 200),
        ("application/json;version=1", 200),
        ("application/json; version=2.0", 406),
        ('application/json; version="9"', 406),
        ("application/json; version=2.0, */*", 200),
        ("text/html", 200),
    ],
)
async def test_the_accept_header_selects_the_api_version(admin: Any, accept: str, status: int) -> None:
    got, body, _ = await admin.request("GET", "/apps", Accept=accept)
    assert got == status
    if status == 406:
        assert body["error"]["code"] == "not_acceptable"
        assert "1.0" in body["error"]["message"]


async def test_if_none_match_with_the_current_etag_gets_304(admin: Any, world: Any) -> None:
    await world.deploy("web", replicas=1)
    for path in ("/apps", "/apps/web", "/containers", "/nodes/node-1"):
        _, _, headers = await admin.request("GET", path)
        tag = headers["ETag"]
        status, body, headers = await admin.request("GET", path, **{"If-None-Match": f'"other", W/{tag}'})
        assert (status, body, headers["ETag"]) == (304, None, tag)
    await world.propose(commands.ScaleApp("web", 3))
    assert (await admin.request("GET", "/apps/web", **{"If-None-Match": tag}))[0] == 200


async def test_if_match_with_an_outdated_etag_gets_412(admin: Any, world: Any) -> None:
    _, _, headers = await admin.request("GET", "/nodes/node-1")
    seen = {"If-Match": headers["ETag"]}
    body = {"labels": {"disk": "ssd"}}
    assert (await admin.request("PUT", "/nodes/node-1/labels", body, **seen))[0] == 200
    status, answer, _ = await admin.request("PUT", "/nodes/node-1/labels", body, **seen)
    assert (status, answer["error"]["code"]) == (412, "precondition_failed")
    assert (await admin.request("PUT", "/nodes/node-1/labels", body, **{"If-Match": "*"}))[0] == 200
    assert (await admin.request("PUT", "/nodes/node-1/labels", body, **{"If-Match": "x"}))[0] == 400
    assert (await admin.request("POST", "/volumes/create", {"name": "v"}, **{"If-Match": "*"}))[0] == 400


async def test_if_match_ignores_changes_of_status(admin: Any, world: Any) -> None:
    """A container starts between the read and the update, but no user has changed the app."""
    ids = await world.deploy("web", replicas=1, running=False)
    _, _, headers = await admin.request("GET", "/apps/web")
    await world.run(ids)
    _, _, later = await admin.request("GET", "/apps/web")
    assert later["ETag"] != headers["ETag"]
    body = {"name": "web", "replicas": 2}
    assert (await admin.request("POST", "/scale", body, **{"If-Match": headers["ETag"]}))[0] == 200
    assert (await admin.request("POST", "/scale", body, **{"If-Match": headers["ETag"]}))[0] == 412


@pytest.mark.parametrize("level", [2, LEVEL])
async def test_a_retry_with_the_same_idempotency_key_is_applied_once_and_gets_the_same_response(
    admin: Any, world: Any, make_client: Any
) -> None:
    key = {"Idempotency-Key": "k-1"}
    deploy = {"name": "web", "image": "x", "replicas": 2}
    first = await admin.request("POST", "/deploy", deploy, **key)
    again = await admin.request("POST", "/deploy", deploy, **key)
    assert first[:2] == again[:2]
    assert first[0] == 201
    assert len(world.fsm.state.tasks) == 2
    status, body, _ = await admin.request("POST", "/deploy", {**deploy, "replicas": 3}, **key)
    assert (status, body["error"]["code"]) == (409, "resource_conflict")
    # Idempotency keys are separate for each user.
    olga = make_client(world, await world.login("olga"))
    assert (await olga.request("POST", "/deploy", deploy, **key))[0] == 409
    scale = {"name": "web", "replicas": 5}
    answers = [await admin.request("POST", "/scale", scale, **{"Idempotency-Key": "k-2"}) for _ in range(2)]
    assert answers[0][1] == answers[1][1]
    assert answers[0][1]["data"]["previous_replicas"] == 2


async def test_a_refused_request_does_not_consume_its_idempotency_key(admin: Any, world: Any) -> None:
    key = {"Idempotency-Key": "k"}
    assert (await admin.request("POST", "/restart", {"name": "web"}, **key))[0] == 404
    await world.deploy("web")
    assert (await admin.request("POST", "/restart", {"name": "web"}, **key))[0] == 200


async def test_a_retried_creation_of_an_api_key_returns_the_same_key(admin: Any) -> None:
    key = {"Idempotency-Key": "k"}
    answers = [await admin.request("POST", "/auth/api-keys", {"name": "ci"}, **key) for _ in range(2)]
    assert answers[0][0] == 201
    assert answers[0][1] == answers[1][1]
    assert (await admin.request("POST", "/auth/api-keys", {"name": "ci"}))[0] == 409


async def test_an_idempotency_key_that_is_too_long_is_refused(admin: Any) -> None:
    assert (await admin.request("POST", "/restart", {"name": "w"}, **{"Idempotency-Key": "x" * 256}))[0] == 400


async def test_a_blocking_read_returns_after_the_next_change(admin: Any, world: Any) -> None:
    index = world.fsm.index
    answered: list[int] = []

    async def ask() -> None:
        data = await admin.get(f"/apps?wait={index}&timeout=20s")
        answered.append(data["total"])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked(0.05)
        assert answered == []
        await world.deploy("web")
    assert answered == [1]
    # A read returns at once if the change has already happened, and otherwise at its timeout.
    assert (await admin.get(f"/apps?wait={index}&timeout=20s"))["total"] == 1
    assert (await admin.get(f"/apps?wait={world.fsm.index}&timeout=10ms"))["total"] == 1


async def test_a_blocking_read_keeps_its_timeout_when_the_permissions_change(
    admin: Any, world: Any, make_client: Any, autojump_clock: Any
) -> None:
    permission = {"resource": "apps", "verb": "read", "scope": "namespace/shop"}
    assert (await admin.send("POST", "/roles", {"name": "shop", "permissions": [permission]}))[0] == 201
    assert (await admin.send("PUT", "/users/vera/role", {"role": "shop"}))[0] == 200
    vera = make_client(world, await world.login("vera"))
    started_s = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(vera.get, f"/apps?wait={world.fsm.index + 100}&timeout=20s")
        await trio.testing.wait_all_tasks_blocked()
        group = {"name": "readers", "roles": ["viewer"], "members": ["vera"]}
        assert (await admin.send("POST", "/groups", group))[0] == 201
    assert trio.current_time() - started_s == pytest.approx(20, abs=1)


async def test_a_blocking_read_that_fails_on_a_lagging_node_waits_once(
    admin: Any, world: Any, autojump_clock: Any
) -> None:
    started_s = trio.current_time()

    async def ask() -> None:
        status, _, _ = await admin.request("GET", f"/stacks/shop/file?wait={world.fsm.index + 100}&timeout=20s")
        assert status == 404

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        world.cluster.lag(lambda: world.deploy("web"))
    assert trio.current_time() - started_s == pytest.approx(20, abs=1)


async def test_a_change_during_a_response_ends_the_next_wait(admin: Any, world: Any) -> None:
    """The answer has the index that it was made from, not that of its end."""
    read = world.usage.read

    async def change_and_read(node_id: str, query: Any) -> Any:
        rows = await read(node_id, query)
        await world.deploy("late")
        return rows

    world.usage.read = change_and_read
    before = world.fsm.index
    _, _, headers = await admin.request("GET", "/history")
    assert int(headers["X-Hivemind-Index"]) == before < world.fsm.index


async def test_a_blocking_read_with_if_none_match_waits_for_a_different_response(admin: Any, world: Any) -> None:
    """Changes to other resources do not end the wait."""
    _, _, headers = await admin.request("GET", "/volumes")
    tag, index = headers["ETag"], world.fsm.index
    answered: list[Any] = []

    async def ask(timeout: str) -> None:
        answered.append(
            await admin.request("GET", f"/volumes?wait={index}&timeout={timeout}", **{"If-None-Match": tag})
        )

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask, "20s")
        await world.deploy("web")
        await trio.testing.wait_all_tasks_blocked(0.1)
        assert answered == []
        await admin.send("POST", "/volumes/create", {"name": "data"})
    assert [(status, body["data"]["total"]) for status, body, _ in answered] == [(200, 1)]
    await ask("50ms")
    assert answered[-1][0] == 200
    tag = answered[-1][2]["ETag"]
    await ask("50ms")
    assert answered[-1][0] == 304


@pytest.mark.parametrize("query", ["wait=x", "wait=-1", "wait=1&timeout=x", "wait=1&timeout=1h"])
async def test_invalid_parameters_of_blocking_reads_are_refused(admin: Any, query: str) -> None:
    status, error = await admin.send("GET", f"/apps?{query}")
    assert status == 400
    assert "wait" in error["message"] or "timeout" in error["message"]


async def test_large_responses_are_compressed(world: Any) -> None:
    await world.deploy("web", replicas=20)
    client, headers = world.app.test_client(), await world.login()

    async def get(accept: str, path: str = "/api/containers") -> tuple[str | None, bytes]:
        answer = await client.get(path, headers={**headers, "Accept-Encoding": accept})
        return answer.headers.get("Content-Encoding"), await answer.get_data(as_text=False)

    _, plain = await get("identity")
    for accept, coding in [
        ("gzip", "gzip"),
        ("gzip, deflate, br, zstd", "zstd"),
        ("zstd;q=0, gzip;q=0.5", "gzip"),
        ("*", "zstd"),
        ("br", None),
        ("gzip;q=0", None),
    ]:
        got, body = await get(accept)
        assert got == coding, accept
        if coding == "gzip":
            assert gzip.decompress(body) == plain
        elif coding == "zstd":
            assert zstandard.ZstdDecompressor().decompress(body) == plain
    assert (await get("gzip", "/api/cluster"))[0] is None


async def test_the_weak_etag_of_a_compressed_response_matches(world: Any) -> None:
    await world.deploy("web", replicas=20)
    client, headers = world.app.test_client(), await world.login()
    headers["Accept-Encoding"] = "gzip"
    answer = await client.get("/api/containers", headers=headers)
    assert answer.headers["ETag"].startswith("W/")
    answer = await client.get("/api/containers", headers={**headers, "If-None-Match": answer.headers["ETag"]})
    assert answer.status_code == 304
