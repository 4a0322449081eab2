"""Tests that no write route decides on stale state, and that every response describes its own write."""

import copy
import dataclasses
from typing import Any

import pytest
from msgspec.structs import force_setattr

from api import seeded_random
from api.catalog import all_routes
from api.dispatch.leaderless import LEADERLESS_ROUTES
from api.resources.route import Route
from api.resources.route_side_effects import commits_once
from api.state_catch_up import StateCatchUp
from consensus.apply.request_checks import OVERTAKEN
from consensus.log.errors import Unavailable
from consensus.replica.proposer import CommittedCommand
from consensus.store.state import State
from tests.api.conftest import Client, World
from tests.api.valid_requests import ValidRequest, prepare_request

WRITES = [route for route in all_routes() if not route.reads]
ON_A_REPLICATED_VOLUME = "POST /kept-copies/{copy_id}/recover"
pytestmark = pytest.mark.slow


def depose_leader(world: World, patch: pytest.MonkeyPatch) -> None:
    """Make the node a leader that no quorum confirms. Forwarded proposals would commit, as after a repaired link."""
    propose = world.proposer.propose

    async def forward(command: Any, *, still_leads: Any = None, **options: Any) -> CommittedCommand:
        return CommittedCommand(0, OVERTAKEN) if still_leads else await propose(command, **options)

    async def ask(*, confirmed: bool = False) -> None:
        if confirmed:
            raise Unavailable("not confirmed")

    patch.setattr(world.cluster, "catch_up", ask)
    patch.setattr(world.proposer, "propose", forward)
    patch.setattr(world.cluster, "voters", ("node-1", "node-2", "node-3"))
    patch.setattr(StateCatchUp, "was_leader_just_confirmed", True)
    force_setattr(world.deps.settings, "leader_wait_s", 0.0)


def make_dry_run(request: ValidRequest) -> ValidRequest | None:
    if any(each.name == "dry_run" for each in request.route.parameters):
        return dataclasses.replace(request, query=request.query | {"dry_run": "true"})
    if "dry_run" in getattr(request.route.body, "__struct_fields__", ()):
        return dataclasses.replace(request, body=(request.body or {}) | {"dry_run": True})
    return None


def test_the_routes_listed_as_leaderless_exist() -> None:
    assert {route.name for route in WRITES} >= LEADERLESS_ROUTES


@pytest.mark.parametrize("route", WRITES, ids=lambda route: route.name)
async def test_a_write_at_a_deposed_leader_fails_and_succeeds_after_it_rejoins(
    route: Route[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with prepare_request(route) as request:
        world = request.world
        current, index = world.fsm.state, world.fsm.index
        depose_leader(world, monkeypatch)
        if (dry_run := make_dry_run(request)) is not None:
            assert (await dry_run.send()).status_code < 300
        if route.name in LEADERLESS_ROUTES:
            response = await request.send()
            expected = 503 if route.name == ON_A_REPLICATED_VOLUME else route.status
            assert response.status_code == expected, await response.get_json()
            # The scanning node tries to store its result, which does not depend on the state.
            assert world.fsm.index == index + (route.name == "POST /security/scan")
            return
        # The first state would accept the request, and the second, which has only the users, would refuse most.
        for world.fsm.state in (current, State(cluster=current.cluster, users=current.users)):
            for headers in ({}, {"Idempotency-Key": "new"}):
                response = await request.send(**headers)
                assert (response.status_code, (await response.get_json())["error"]["message"]) == (503, "not confirmed")
        assert world.fsm.index == index

        async def rejoin() -> None:
            world.fsm.state = current

        monkeypatch.undo()
        world.cluster.lag(rejoin)
        world.cluster.leader_id = world.cluster.node_id
        assert (await request.send()).status_code < 300


@pytest.mark.parametrize("route", [each for each in WRITES if commits_once(each)], ids=lambda route: route.name)
async def test_a_later_write_does_not_change_the_response(route: Route[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """The later write commits before the handler resumes, and undoes the request's change."""
    monkeypatch.setattr("secrets.token_bytes", lambda size: seeded_random.RANDOM.randbytes(size or 32))
    async with prepare_request(route) as request:
        world = request.world
        before, snapshot, proposer = world.fsm.state, world.fsm.freeze()(), copy.copy(world.proposer)

        async def propose_and_undo(command: Any, **options: Any) -> Any:
            committed = await proposer.propose(command, **options)
            if options.get("origin") is not None:
                world.fsm.state = before
            return committed

        with seeded_random.use_seed(b"seed"):
            expected = await (await request.send()).get_json()
        world.fsm.restore(snapshot)
        world.proposer.propose = propose_and_undo
        with seeded_random.use_seed(b"seed"):
            assert await (await request.send()).get_json() == expected
        assert expected["success"]


async def test_batched_writes_at_a_deposed_leader_get_503(
    admin: Client, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    app, key = {"name": "web", "image": "web:1"}, {"Idempotency-Key": "first"}
    first = await admin.request("POST", "/deploy", app, **key)
    depose_leader(world, monkeypatch)
    assert (await admin.request("POST", "/deploy", app, **key))[:2] == first[:2]
    harmless = [
        {"method": "GET", "path": "/apps"},
        {"method": "POST", "path": "/deploy?dry_run=true", "body": app | {"name": "other"}},
    ]
    status, data = await admin.send("POST", "/batch", {"operations": harmless})
    assert (status, [each["success"] for each in data["results"]]) == (200, [True, True])
    write = {"method": "DELETE", "path": "/apps/web"}
    for body in ({"operations": [*harmless, write]}, {"operations": [write], "atomic": True}):
        assert (await admin.send("POST", "/batch", body))[0] == 503
    assert (await Client(world, {}).send("POST", "/deploy", app))[0] == 401


@pytest.mark.parametrize("name", ["PUT /volumes/{volume_name}/file", "PUT /volumes/{volume_name}/sync"])
async def test_files_of_a_replicated_volume_need_a_leader(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async with prepare_request(next(route for route in WRITES if route.name == name)) as request:
        depose_leader(request.world, monkeypatch)
        response = await dataclasses.replace(request, variables=["data"]).send()
        assert (await response.get_json())["error"]["message"] == "not confirmed"
