"""Stacks, manifests and charts while nodes of the first version are in the cluster."""

from __future__ import annotations

import base64
from typing import Any

import pytest

from consensus.log.features import NAMES_PER_NAMESPACE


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
