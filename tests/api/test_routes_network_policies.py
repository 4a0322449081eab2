"""Tests creating, replacing and deleting network policies over the API."""

from typing import Any

import pytest
from msgspec.structs import replace

from consensus.commands import Placement, PlaceTasks, ReportConditions, StartNode
from consensus.model.node import ConditionKind, NodeCondition
from consensus.model.overlay_network import OverlayMode
from tests.api.conftest import World

PATH = "/security/network-policies"
WEB_TO_DB = {
    "name": "web-to-db",
    "selector": {"labels": {"app": "web"}},
    "ingress_rules": [
        {"ports": [{"protocol": "TCP", "port_min": 80, "port_max": 80}], "from": [{"ip_block": "10.244.2.0/24"}]}
    ],
    "egress_rules": [
        {
            "ports": [{"protocol": "TCP", "port_min": 5432, "port_max": 5432}],
            "from": [{"selector": {"labels": {"app": "db"}}}],
        }
    ],
    "encryption_required": False,
    "traffic_logging": True,
}


async def test_a_policy_is_not_shown_as_enforced_on_a_node_that_cannot_isolate(admin: Any, world: World) -> None:
    facts = replace(world.fsm.state.nodes["node-1"].facts, overlay=OverlayMode.VXLAN, overlay_reason="")
    await world.propose(StartNode(node_id="node-1", boot_id="b2", facts=facts))
    await admin.send("POST", PATH, WEB_TO_DB)
    await world.deploy("web", replicas=1)
    assert (await admin.get(f"{PATH}/web-to-db"))["not_enforced_on"] == []
    condition = NodeCondition(kind=ConditionKind.NO_ISOLATION, message="the probe's packet arrived")
    await world.propose(ReportConditions("node-1", boot_id="b2", conditions=(condition,)))
    assert (await admin.get(f"{PATH}/web-to-db"))["not_enforced_on"] == ["node-1"]


async def test_users_see_whether_an_app_waits_for_its_policy_or_runs_without_it(admin: Any, world: World) -> None:
    await admin.send("POST", PATH, WEB_TO_DB)
    _, answer = await admin.send("POST", "/deploy", {"name": "web", "image": "x", "resolve_image": False})
    (warning,) = answer["warnings"]
    assert warning.startswith("web will not start: its network policy needs the overlay")
    assert warning.endswith("adds default to the label hivemind.unguarded of node-1")
    await admin.send("PATCH", "/nodes/node-1/labels", {"labels": {"hivemind.unguarded": "*"}})
    job = {"name": "sum", "namespace": "shop", "image": "x", "resolve_image": False, "internal": True}
    _, answer = await admin.send("POST", "/jobs", job)
    assert answer["warnings"] == ["sum may run on node-1, where no overlay enforces `internal`"]
    await world.propose(PlaceTasks([Placement(task.id, "node-1") for task in world.fsm.state.list_app_tasks("web")]))
    warnings = (await admin.get("/apps/web"))["warnings"]
    assert warnings == ["its network policy is not enforced on node-1: the overlay is off there"]


async def test_the_policy_of_the_api_reference_is_stored_unchanged(admin: Any) -> None:
    assert (await admin.send("POST", PATH, WEB_TO_DB))[0] == 201
    assert (await admin.send("POST", PATH, WEB_TO_DB))[0] == 409
    (shown,) = (await admin.get(PATH))["policies"]
    assert {key: shown[key] for key in WEB_TO_DB} == WEB_TO_DB
    assert shown["policy_types"] == ["ingress", "egress"]
    await admin.send("POST", "/deploy", {"name": "web", "image": "x", "replicas": 2})
    assert len((await admin.get(f"{PATH}/web-to-db"))["containers"]) == 2
    assert (await admin.send("PUT", f"{PATH}/web-to-db", {"selector": {}}))[0] == 200
    shown = await admin.get(f"{PATH}/web-to-db")
    assert (shown["ingress_rules"], shown["policy_types"], shown["traffic_logging"]) == ([], ["ingress"], False)
    assert (await admin.send("PUT", f"{PATH}/other", {}))[0] == 404
    assert (await admin.send("DELETE", f"{PATH}/web-to-db"))[0] == 200
    assert (await admin.send("DELETE", f"{PATH}/web-to-db"))[0] == 404


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"encryption_required": True}, "encryption_required: traffic between containers is not encrypted"),
        ({"ingress_rules": [{"from": [{"ip_block": "10.0.0.1/8"}]}]}, "ingress_rules[0].from[0].ip_block"),
        ({"ingress_rules": [{"ports": [{"port_min": 0}]}]}, "ingress_rules[0].ports[0].port_min"),
        ({"ingress_rules": [{"to": []}]}, "ingress_rules[0]"),
        ({"policy_types": ["sideways"]}, "policy_types"),
    ],
)
async def test_an_invalid_policy_is_refused_with_the_name_of_its_field(
    admin: Any, change: dict[str, Any], message: str
) -> None:
    status, error = await admin.send("POST", PATH, {"name": "bad", **change})
    assert status == 400
    assert message in error["message"]
    assert (await admin.get(PATH))["policies"] == []
