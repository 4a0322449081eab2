"""Tests that the routes that move a host path reject invalid input without changing anything."""

from typing import Any

import pytest

from consensus.commands import ClaimAnonymousVolumes, CreateVolume
from consensus.model.mounts import VolumeMount
from consensus.model.volume import Volume
from consensus.queries.apps.lost_replicas import GRACE_S
from consensus.queries.volumes.host_path_homes import find_home_node
from consensus.store.anonymous_volumes import list_anonymous_mounts
from runtime.volumes.mounting.host_paths import FIND_PATHS
from tests.api.copied_volumes import CopyWorld

MOVE = "/host-paths/move"


@pytest.fixture
async def world() -> CopyWorld:
    world = await CopyWorld().start()

    async def find_paths(node_id: str, paths: list[str]) -> list[str]:
        return [] if node_id == "node-3" else paths

    world.deps.nodes.handlers[FIND_PATHS] = find_paths
    return world


async def add_stopped_writer(admin: Any, **mounts: Any) -> None:
    mounts = mounts or {"binds": [{"host_path": "/media", "mount_path": "/media"}]}
    status, answer = await admin.send("POST", "/deploy", {"name": "web", "image": "web:1", "replicas": 0, **mounts})
    assert status < 300, answer


@pytest.mark.parametrize(
    ("path", "node", "status", "message"),
    [
        ("media", "node-2", 400, "path: "),
        ("/media/../etc", "node-2", 400, "path: expected an absolute path without '..'"),
        ("/", "node-2", 400, "got the system path '/'"),
        ("/srv", "node-2", 404, "path: expected a host path that an app or job writes to"),
        ("/media", "node-9", 400, "node: expected a node that is ready"),
        ("/media", "node-3", 409, "/media does not exist on node node-3"),
    ],
)
async def test_a_bad_move_is_refused(admin: Any, world: Any, path: str, node: str, status: int, message: str) -> None:
    await add_stopped_writer(admin)
    got, error = await admin.send("POST", MOVE, {"path": path, "node": node})
    assert (got, message in error["message"]) == (status, True), error
    assert not world.fsm.state.host_path_homes


async def test_a_move_needs_node_access(admin: Any, world: Any, make_client: Any) -> None:
    assert (await admin.send("POST", "/volumes/create", {"name": "m", "type": "hostpath", "path": "/media"}))[0] == 201
    await add_stopped_writer(admin, volumes=[{"name": "m", "mount_path": "/media"}])
    olga = make_client(world, await world.login("olga"))
    requests = {"node-1": (MOVE, {"path": "/media"}), "node-2": ("/volumes/m/move", {})}
    for node, (path, body) in requests.items():
        assert (await olga.send("POST", path, body | {"node": node}))[0] == 403
        status, answer = await admin.send("POST", path, body | {"node": node})
        assert (status, f"on {node}, for default/web" in answer["message"]) == (200, True), answer
        assert find_home_node(world.fsm.state, "/media") == node


async def lose_app_with_anonymous_volume(world: Any, **spec: Any) -> None:
    volume = Volume(name="m", type="hostpath", path="/media", node_id="node-1", created_at_s=0.0)
    await world.do(CreateVolume(volume))
    (task_id,) = await world.deploy("web", replicas=1, volumes=[VolumeMount("m", "/media")], **spec)
    await world.do(ClaimAnonymousVolumes("node-1", task_id, "", ["/rows"]))
    await world.lose("node-1")


@pytest.mark.parametrize(("path", "body"), [(MOVE, {"path": "/media"}), ("/volumes/m/move", {})])
@pytest.mark.parametrize("way", ["wait", "stop"])
async def test_a_move_does_not_end_the_wait_for_an_anonymous_volume(
    admin: Any, world: Any, path: str, body: dict[str, str], way: str
) -> None:
    await lose_app_with_anonymous_volume(world)
    world.clock.now_s += 50
    status, error = await admin.send("POST", path, body | {"node": "node-2"})
    assert (status, "repeat the move in 250 s" in error["message"]) == (409, True), error
    assert world.fsm.state.volumes["m"].node_id == "node-1"
    if way == "stop":
        assert (await admin.send("POST", "/apps/web/stop"))[0] < 300
    else:
        world.clock.now_s += GRACE_S - 50
    status, answer = await admin.send("POST", path, body | {"node": "node-2"})
    assert (status, "starts with an empty anonymous volume" in str(answer)) == (200, way == "wait"), answer


async def test_an_app_with_keep_lost_still_needs_its_anonymous_volume_after_a_move(admin: Any, world: Any) -> None:
    await lose_app_with_anonymous_volume(world, keep_lost=True)
    assert (await admin.send("POST", "/volumes/m/move", {"node": "node-2"}))[0] == 200
    state = world.fsm.state
    (task,) = state.list_app_tasks("web")
    assert [mount.path for mount in list_anonymous_mounts(state, task)] == ["/rows"]
