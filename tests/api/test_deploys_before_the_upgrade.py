"""Tests deploys of stacks, manifests and charts while the cluster has nodes of the first version."""

import base64
from typing import Any

import pytest

from consensus.log.feature_levels import NAMES_PER_NAMESPACE, SCHEDULED_SERVICES
from tests.api.conftest import Client


@pytest.fixture
async def world(make_world: Any) -> Any:
    made = make_world()
    await made.found(feature_level=NAMES_PER_NAMESPACE - 1)
    return made


CONFIG = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"a": "b"}}


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "/stacks/shop", {"compose": {"services": {"a": {"image": "a"}}}}),
        ("POST", "/manifests", {"objects": [CONFIG]}),
        ("POST", "/helm/releases", {"name": "a", "chart": "nginx", "archive": base64.b64encode(b"chart").decode()}),
    ],
)
async def test_deploys_wait_for_the_upgrade(method: str, path: str, body: Any, admin: Any) -> None:
    status, answer = await admin.send(method, path, body)
    assert (status, answer["message"]) == (
        409,
        f"this needs feature level {NAMES_PER_NAMESPACE}, the cluster is at {NAMES_PER_NAMESPACE - 1}"
        " until all of its nodes are upgraded",
    )
    assert (await admin.get("/apps"))["apps"] == []


async def test_a_schedule_is_refused_and_a_partial_prefix_is_named_at_level_5(make_world: Any) -> None:
    world = make_world()
    await world.found(feature_level=SCHEDULED_SERVICES - 1)
    admin = Client(world, await world.login())

    async def deploy(extension: Any) -> Any:
        return await admin.send(
            "PUT", "/stacks/s", {"compose": {"services": {"a": {"image": "a", "x-hivemind": extension}}}}
        )

    status, answer = await deploy({"schedule": "@daily"})
    assert (status, len(world.fsm.state.jobs)) == (400, 0)
    assert "services.a.x-hivemind.schedule: needs all nodes upgraded" in answer["message"]
    status, answer = await deploy({"routes": [{"domain": "a.test", "port": 80, "path": "/a/b", "strip_prefix": "/a"}]})
    assert status == 200
    assert any("strip_prefix is ignored" in each for each in answer["warnings"])
