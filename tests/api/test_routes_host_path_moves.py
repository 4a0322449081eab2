"""Tests that the routes that move a host path reject invalid input without changing anything."""

from __future__ import annotations

from typing import Any

import pytest

from consensus.queries.volumes.host_path_homes import find_home_node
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
