"""Tests that only users who may change nodes can give containers access to a node."""

from typing import Any

import pytest

from consensus.commands import AdvanceDeployment
from consensus.model.deployment import DeploymentAction

BIND = {"host_path": "/etc", "mount_path": "/host"}
POWERS = [
    {"binds": [BIND]},
    {"privileged": True},
    {"devices": ["/dev/sda"]},
    {"devices": ["nvidia.com/gpu=0"]},
    {"gpus": "all"},
    {"cap_add": ["cap_sys_admin"]},
    {"security_opt": ["seccomp=unconfined"]},
    {"pid": "host"},
    {"network_mode": "host"},
    {"sidecars": [{"name": "side", "image": "busybox", "binds": [BIND]}]},
]
APP = {"name": "web", "image": "nginx"}


@pytest.mark.parametrize("power", POWERS, ids=lambda power: next(iter(power)))
async def test_an_operator_cannot_grant_node_access(power: Any, world: Any, make_client: Any, admin: Any) -> None:
    olga = make_client(world, await world.login("olga"))
    for path in ("/deploy", "/jobs"):
        status, error = await olga.send("POST", path, {**APP, **power})
        assert (status, error["code"]) == (403, "permission_denied")
        assert next(iter(power)) in error["message"]
        assert (await admin.send("POST", path, {**APP, "name": f"by-admin-{path[1:]}", **power}))[0] == 201


async def test_an_operator_may_restrict_containers(world: Any, make_client: Any) -> None:
    olga = make_client(world, await world.login("olga"))
    harmless = {"cap_drop": ["ALL"], "cap_add": ["NET_BIND_SERVICE"], "security_opt": ["no-new-privileges"]}
    assert (await olga.send("POST", "/deploy", {**APP, **harmless}))[0] == 201


async def test_an_operator_may_update_a_delegated_app_with_access_to_nodes(
    world: Any, make_client: Any, admin: Any
) -> None:
    olga = make_client(world, await world.login("olga"))
    app = {**APP, "binds": [BIND], "labels": {"hivemind.delegated": "true"}}
    await admin.send("POST", "/deploy", app)
    update = {**app, "image": "nginx:2"}
    assert (await olga.send("PUT", "/apps/web", update))[0] == 200
    status, error = await olga.send("PUT", "/apps/web", {**update, "binds": [BIND, {**BIND, "mount_path": "/more"}]})
    assert (status, error["message"].partition(":")[0]) == (403, "binds")


async def test_an_operator_cannot_restore_node_access_that_an_admin_removed(
    world: Any, make_client: Any, admin: Any
) -> None:
    olga = make_client(world, await world.login("olga"))
    await admin.send("POST", "/deploy", {**APP, "binds": [BIND]})
    _, update = await admin.send("PUT", "/apps/web", APP)
    for move in (DeploymentAction.PROMOTE, DeploymentAction.COMPLETE):
        deployment = world.fsm.state.deployments[update["deployment_id"]]
        await world.propose(AdvanceDeployment(deployment.id, deployment.version, move))
    for path, body in (("/apps/web/rollback", {}), (f"/deployments/{update['deployment_id']}/rollback", None)):
        status, error = await olga.send("POST", path, body)
        assert (status, error["message"].partition(":")[0]) == (403, "binds"), path
        assert (await admin.send("POST", path, body))[0] in (200, 409)
