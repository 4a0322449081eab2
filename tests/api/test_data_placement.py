"""Tests that no request places a volume's data across the node boundary of a hard-isolated tenant."""

import json
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from api.catalog import all_routes
from consensus.commands import CreateTenant, StartNode
from consensus.model.node import TENANT_LABEL, OverlayMode
from consensus.model.tenant import Tenant
from tests.api.conftest import Client
from tests.api.copied_volumes import CopyWorld
from tests.api.test_routes_volume_data import put_data

RESERVED, SHARED = "node-3", "node-2"
PLACING = {
    "POST /volumes/create": ("/volumes/create", {"name": "new"}),
    "PUT /volumes/{volume_name}/restore": ("/volumes/empty/restore", b"data"),
    "POST /volumes/{volume_name}/restore": ("/volumes/empty/restore", {"schedule": "nightly"}),
    "PUT /volumes/{volume_name}/sync": ("/volumes/empty/sync", b"data"),
    "POST /volumes/{volume_name}/share": ("/volumes/full/share", {}),
    "POST /volumes/{volume_name}/move": ("/volumes/full/move", {}),
}
"""The path and the body without `node`. Promotions choose among copies, which the leader has placed."""


@pytest.fixture
async def world() -> CopyWorld:
    return await CopyWorld().start()


async def send(admin: Client, path: str, body: Any, method: str = "POST") -> Any:
    status, answer = await admin.send(method, path, body)
    assert status < 300, answer
    return answer


async def prepare(world: CopyWorld, admin: Client, namespace: str) -> None:
    node = world.fsm.state.nodes["node-1"]
    facts = replace(node.facts, overlay=OverlayMode.VXLAN, overlay_reason="")
    await world.do(StartNode(node_id=node.id, boot_id="b2", facts=facts))
    times = {"created_at_s": 1.0, "updated_at_s": 1.0}
    owner_id = next(iter(world.fsm.state.users))
    tenant = Tenant(id="gamma", name="gamma", namespaces=["gamma"], isolation_level="hard", owner_id=owner_id, **times)
    await world.do(CreateTenant(tenant))
    await send(admin, f"/nodes/{RESERVED}/labels", {"labels": {TENANT_LABEL: "gamma"}}, "PATCH")
    there = f"?namespace={namespace}"
    for name in ("empty", "full"):
        await send(admin, "/volumes/create", {"name": name, "namespace": namespace})
    assert (await put_data(world, admin, f"/volumes/full/restore{there}", b"data"))[0] == 200
    target = {"type": "directory", "path": "/backups"}
    schedule = {"name": "nightly", "volume": "full", "schedule": "@daily", "target": target}
    await send(admin, f"/backup-schedules{there}", schedule)
    world.volumes.backups[f"{namespace}/nightly"] = {"nightly-20250615T140000Z-1.tar.zst": b"old"}


def test_every_write_that_sets_the_node_of_a_volume_is_covered() -> None:
    def names_node(route: Any) -> bool:
        schema = {} if route.body is None else msgspec.json.schema(route.body)
        return '"node": ' in json.dumps(schema) or any(each.name == "node" for each in route.parameters)

    writes = [each for each in all_routes() if each.method != "GET" and each.path.startswith(("/volumes", "/kept"))]
    found = {f"{route.method} {route.path}" for route in writes if names_node(route)}
    assert found - {"POST /volumes/{volume_name}/promote"} == set(PLACING)


@pytest.mark.parametrize("operation", PLACING)
@pytest.mark.parametrize(("namespace", "foreign"), [("gamma", SHARED), ("alpha", RESERVED)])
async def test_a_node_of_another_tenant_is_refused(
    world: CopyWorld, admin: Client, operation: str, namespace: str, foreign: str
) -> None:
    await prepare(world, admin, namespace)
    (path, body), held = PLACING[operation], dict(world.volumes.held)
    if isinstance(body, bytes):
        initial = "&initial=true" * path.endswith("/sync")
        status, error = await put_data(world, admin, f"{path}?namespace={namespace}&node={foreign}{initial}", body)
    else:
        status, error = await admin.send("POST", f"{path}?namespace={namespace}", {**body, "node": foreign})
    assert (status, "tenant" in error["message"]) == (409, True), error
    assert (world.volumes.held, dict(world.fsm.state.volume_groups)) == (held, {})


async def test_data_without_a_node_is_placed_on_the_tenants_own_node(world: CopyWorld, admin: Client) -> None:
    await prepare(world, admin, "gamma")
    assert {node_id for node_id, _ in world.volumes.held} == {RESERVED}
