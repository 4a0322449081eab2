"""Tests that a node with a lagging replica responds like an up-to-date node, on every route."""

from collections import defaultdict
from functools import partial
from typing import Any

import pytest
import trio
import trio.testing
from msgspec import convert

from api import state_catch_up
from api.catalog import all_routes
from api.deps import KeyUnknown
from api.state_catch_up import StateCatchUp
from consensus import commands
from consensus.model.job import JobSpec
from tests.api.conftest import World
from tests.api.seeding import Seeded
from tests.api.test_scopes import OURS, scoped

TIDY = commands.CreateJob(convert({"name": "tidy", "image": "x"}, JobSpec))


async def make_snapshots() -> tuple[bytes, bytes, Seeded, dict[str, dict[str, str]]]:
    """Return snapshots from before and after all objects and a user were made, the objects, and two users' headers."""
    leader = World(session="leader")
    await leader.found()
    before = leader.fsm.freeze()()
    seeded = await Seeded(leader, "ours").make()
    await scoped(leader, OURS)
    return before, leader.fsm.freeze()(), seeded, {name: await leader.login(name) for name in ("admin", "nora")}


def list_requests(seeded: Seeded) -> list[tuple[Any, str, Any]]:
    """Return route, path and body for each route, and for each route with a body also as the operation of a batch."""
    requests, batch = [], next(route for route in all_routes() if route.path == "/batch")
    for route in all_routes():
        try:
            body = None if route.body is None else seeded.body(route)
        except KeyError:
            body = {}
        requests.append((route, seeded.path(route), body))
        if route.batchable and route is not batch and (body or route.place):
            operation = {"method": route.method, "path": seeded.path(route), "body": body}
            requests.append((batch, "/batch", {"operations": [operation]}))
    return requests


async def send(world: World, headers: dict[str, str], route: Any, path: str, body: Any) -> tuple[int, Any]:
    """Return the status, and the part of the body that has no random values."""
    # HEAD gets the same status as GET without starting a stream.
    method = "HEAD" if route.reads and route.media_type != "application/json" else route.method
    options = {} if body is None else {"json": body}
    response = await world.app.test_client().open(f"/api{path}", method=method, headers=headers, **options)
    content = await response.get_json(silent=True) or {}
    if route.path == "/batch" and response.status_code == 200:
        return 200, [(result["status"], result.get("error")) for result in content["data"]["results"]]
    return response.status_code, content if route.reads else content.get("error")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("user", "has_received"),
    [
        ("admin", False),
        ("nora", True),
        pytest.param("admin", True, marks=pytest.mark.soak),
        pytest.param("nora", False, marks=pytest.mark.soak),
    ],
)
async def test_every_route_responds_as_with_a_current_replica(user: str, has_received: bool) -> None:
    before, after, seeded, headers = await make_snapshots()
    current, lagging = World(), World()
    current.cluster.leader_id = "node-2"
    for world in (current, lagging):
        world.volumes.held, world.keys.fault = defaultdict(bytes), KeyUnknown("there is no such key")
        # Lines of several containers with the same time come in any order.
        world.containers.lines = []

    async def apply_missing() -> None:
        lagging.fsm.restore(after)

    wrong, succeeded = {}, 0
    for route, path, body in list_requests(seeded):
        if route.probe:
            continue
        current.fsm.restore(after)
        lagging.fsm.restore(before)
        lagging.cluster.lag(apply_missing, has_received=has_received)
        expected, found = [await send(world, headers[user], route, path, body) for world in (current, lagging)]
        succeeded += expected[0] < 300
        # A node cannot know of entries that are still on their way. It asks before it refuses, but not for each list.
        may_be_older = route.reads and not has_received and found[0] == expected[0] == 200
        if found != expected and not may_be_older:
            wrong[f"{route.name} {body or ''}"] = (found, expected)
    assert not wrong, "\n".join(f"{name}: {found} instead of {expected}" for name, (found, expected) in wrong.items())
    assert succeeded > len(all_routes()) / 3


async def test_a_run_begun_at_another_node_is_found_at_once(admin: Any, world: Any, make_world: Any) -> None:
    trigger = commands.TriggerJob("tidy")
    elsewhere = make_world()
    await elsewhere.found()
    await elsewhere.propose(TIDY)
    run_id = (await elsewhere.propose(trigger)).run_id
    await world.propose(TIDY)
    assert run_id not in world.fsm.state.runs
    world.cluster.lag(partial(world.propose, trigger))
    assert (await admin.get(f"/jobs/tidy/runs/{run_id}"))["id"] == run_id


@pytest.mark.parametrize("leader_id", ["node-1", "node-2"])
async def test_only_writes_and_refused_reads_at_a_follower_call_the_leader(
    admin: Any, world: Any, leader_id: str
) -> None:
    await world.propose(TIDY)
    world.cluster.leader_id = leader_id
    for method, path, calls in (
        ("GET", "/jobs/tidy", 0),
        ("GET", "/jobs/none", 1),
        ("GET", "/jobs/none/runs/x", 1),
        ("GET", "/jobs/tidy/runs/x", 1),
        ("POST", "/jobs/tidy/trigger", 1),
        ("POST", "/jobs/none/trigger", 1),
    ):
        before = world.cluster.catch_ups
        await admin.request(method, path)
        assert world.cluster.catch_ups - before == (0 if (leader_id, method) == ("node-1", "GET") else calls), path


async def test_a_write_does_not_reuse_a_leader_call_that_began_before_it(world: Any) -> None:
    release, begun, ended = trio.Event(), [], []

    async def ask(confirmed: bool) -> None:
        begun.append(len(begun))
        await release.wait()
        ended.append(len(begun))

    world.cluster.leader_id, world.cluster.catch_up = "node-2", ask
    replica = StateCatchUp(world.deps)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(replica.catch_up_before_write)
        await trio.testing.wait_all_tasks_blocked()
        for _ in range(10):
            nursery.start_soon(replica.catch_up_before_write)
        await trio.testing.wait_all_tasks_blocked()
        release.set()
    assert ended == [1, 2]


async def test_reads_continue_while_the_leader_is_unresponsive(world: Any, autojump_clock: Any) -> None:
    world.cluster.leader_id, world.cluster.is_behind, world.cluster.catch_up = "node-2", True, trio.sleep_forever
    replica, began_s = StateCatchUp(world.deps), trio.current_time()
    for _ in range(100):
        await replica.catch_up_before_read()
    assert trio.current_time() - began_s == pytest.approx(state_catch_up.READ_TIMEOUT_S)
