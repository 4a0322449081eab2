"""Tests writes that race with another commit between a handler's read and its own commit."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest
from msgspec.structs import force_setattr, replace

from api.catalog import all_routes
from api.resources.route_side_effects import RouteSideEffects, classify_effects
from consensus.log.feature_levels import LEVEL, PREMISES
from tests.api.conftest import Client, World
from tests.api.valid_requests import prepare_request

SECRET = "/security/secrets/one"
ROUTES = {route.name: route for route in all_routes() if classify_effects(route) is RouteSideEffects.LOG}
IN_CI = ("PUT", "PATCH", "POST /manifests", "POST /catalog")
TAKING_TURNS = {"POST /volumes/{volume_name}/undo"}
"""A second request waits for the first, so it cannot overtake it."""


def inject_concurrent_write(world: World, write: Callable[[], Awaitable[object]], *, always: bool = False) -> None:
    """Run `write` right before the next command of a user commits."""
    propose = world.proposer.propose

    async def propose_later(command: Any, **options: Any) -> Any:
        if options.get("origin") is not None:
            world.proposer.propose = propose
            await write()
            world.proposer.propose = propose_later if always else propose
        return await propose(command, **options)

    world.proposer.propose = propose_later


@pytest.fixture
async def secret(admin: Client) -> None:
    assert (await admin.send("POST", "/security/secrets/create", {"name": "one", "value": "old"}))[0] == 201


@pytest.mark.parametrize("level", [PREMISES - 1, LEVEL])
@pytest.mark.parametrize("value", ["old", "own"])
@pytest.mark.parametrize("form", ["plain", "keyed", "batch", "atomic"])
async def test_a_secret_update_takes_effect_despite_a_concurrent_write(
    admin: Client, world: World, secret: None, level: int, value: str, form: str
) -> None:
    world.fsm.state = replace(world.fsm.state, cluster=replace(world.fsm.state.cluster, feature_level=level))
    inject_concurrent_write(world, partial(admin.send, "PUT", SECRET, {"value": "other"}))
    if form in ("batch", "atomic"):
        operations = [{"method": "PUT", "path": SECRET, "body": {"value": value}}]
        _, data = await admin.send("POST", "/batch", {"operations": operations, "atomic": form == "atomic"})
        result = data["results"][0]
    else:
        headers = {"Idempotency-Key": "own"} if form == "keyed" else {}
        _, result, _ = await admin.request("PUT", SECRET, {"value": value}, **headers)
    assert result["data"]["version"] == 3
    assert world.deps.secret_values.open(world.fsm.state, "one", 3) == value.encode()


async def test_a_conditional_update_is_refused_after_a_concurrent_write(
    admin: Client, world: World, secret: None
) -> None:
    tag = (await admin.request("GET", SECRET))[2]["ETag"]
    inject_concurrent_write(world, partial(admin.send, "PUT", SECRET, {"value": "other"}))
    assert (await admin.request("PUT", SECRET, {"value": "old"}, **{"If-Match": tag}))[0] == 412


async def test_persistent_contention_returns_503(admin: Client, world: World, secret: None) -> None:
    force_setattr(world.deps.settings, "propose_timeout_s", 0.02)
    inject_concurrent_write(world, lambda: admin.send("PUT", SECRET, {"value": str(world.fsm.index)}), always=True)
    assert (await admin.send("PUT", SECRET, {"value": "own"}))[0] == 503


async def test_each_operation_of_a_batch_reports_its_own_version(admin: Client, world: World) -> None:
    await admin.send("POST", "/config-files", {"name": "one", "content": "old"})
    inject_concurrent_write(world, partial(admin.send, "PUT", "/config-files/one", {"content": "other"}))
    operations = [{"method": "PUT", "path": "/config-files/one", "body": {"content": each}} for each in "aab"]
    _, data = await admin.send("POST", "/batch", {"operations": operations, "atomic": True})
    assert [each["data"]["version"] for each in data["results"]] == [3, 3, 4]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "first", "second"),
    [
        ("/backups/policy", {"keep_hours": 7}, {"verify_budget_bytes": 1 << 31}),
        ("/volumes/data", {"max_loss": 5}, {"copies": 3}),
        ("/stacks/empty/settings", {"variables": {"A": {"value": "1"}}}, {"variables": {"B": {"value": "2"}}}),
    ],
)
async def test_patches_of_different_fields_both_take_effect(path: str, first: Any, second: Any) -> None:
    async with prepare_request(ROUTES["PATCH /backups/policy"]) as request:
        world = request.world
        snapshot = world.fsm.freeze()()
        await world.send("PATCH", path, first)
        await world.send("PATCH", path, second)
        expected = await world.send("GET", path)
        world.fsm.restore(snapshot)
        inject_concurrent_write(world, partial(world.send, "PATCH", path, first))
        await world.send("PATCH", path, second)
        assert await world.send("GET", path) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=() if name.startswith(IN_CI) else pytest.mark.soak)
        for name in sorted(ROUTES.keys() - TAKING_TURNS)
    ],
)
async def test_a_request_that_can_be_repeated_also_succeeds_concurrently(name: str) -> None:
    async with prepare_request(ROUTES[name]) as request:
        world = request.world
        snapshot = world.fsm.freeze()()
        await request.send()
        in_turn = await request.send()
        world.fsm.restore(snapshot)
        inject_concurrent_write(world, request.send)
        overlapping = await request.send()
        assert overlapping.status_code in (request.route.status, in_turn.status_code) or in_turn.status_code >= 400
