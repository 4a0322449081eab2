"""Tests services without an app, and the load-balancing settings of services."""

import json
from typing import Any

import pytest

from consensus.commands import UpdateService
from consensus.log.feature_levels import compute_required_feature_level
from consensus.model.service import ServiceCheck


async def test_a_service_without_an_app_is_created_and_deleted(admin: Any) -> None:
    own = {
        "name": "own.local",
        "ports": [{"port": 80, "target_port": 8000, "host_port": 9000}],
        "endpoints": [{"ip_address": "192.0.2.1", "weight": 3}, {"ip_address": "192.0.2.2", "port": 8001}],
        "load_balancing_strategy": "weighted-round-robin",
    }
    assert (await admin.send("POST", "/services", own))[0] == 201
    assert (await admin.send("POST", "/services", own))[0] == 409
    shown = await admin.get("/services/own.local")
    assert [(each["ip_address"], each["port"], each["container_id"]) for each in shown["endpoints"]] == [
        ("192.0.2.1", 8000, None),
        ("192.0.2.2", 8001, None),
    ]
    assert shown["virtual_ip"].startswith("10.245.")
    assert shown["ports"] == own["ports"]
    status, error = await admin.send(
        "POST", "/deploy", {"name": "web", "image": "x", "ports": [{"container_port": 80, "host_port": 9000}]}
    )
    assert (status, error["message"]) == (409, "host_port 9000/tcp is published by service 'own.local' already")
    assert (await admin.send("DELETE", "/services/own.local"))[0] == 200
    assert (await admin.send("DELETE", "/services/own.local"))[0] == 404


async def test_an_apps_service_has_settings_but_cannot_be_deleted_alone(admin: Any) -> None:
    await admin.send("POST", "/deploy", {"name": "web", "image": "x", "ports": [{"container_port": 80}]})
    change = {"prefer": "local", "session_affinity": "client-ip", "session_timeout": "5m", "proxy_protocol": "v2"}
    assert (await admin.send("PUT", "/services/web", change))[0] == 200
    shown = await admin.get("/services/web")
    assert {key: shown[key] for key in change} == change
    assert shown["load_balancing_strategy"] == "round-robin"
    assert [port["port"] for port in shown["ports"]] == [80]
    status, error = await admin.send("DELETE", "/services/web")
    assert (status, error["message"]) == (409, "service 'web' is that of web: it goes with its last app")


async def test_a_health_check_is_removed_by_disable_and_kept_by_null(world: Any, admin: Any) -> None:
    assert (await admin.send("POST", "/services", {"name": "web", "health_check": {"path": "/up"}}))[0] == 201
    status, answer = await admin.send("PUT", "/services/web", {"health_check": None, "prefer": "local"})
    assert (status, (await admin.get("/services/web"))["health_check"]["path"]) == (200, "/up")
    (warning,) = answer["warnings"]
    status, error = await admin.send("PUT", "/services/web", {"health_check": None})
    assert (status, error["message"]) == (400, warning)
    assert not (await admin.send("PUT", "/services/web", {"prefer": "any"}))[1].get("warnings")

    removal = json.loads(warning[warning.index("{") : warning.index("}") + 1])
    assert (await admin.send("PUT", "/services/web", {"health_check": removal | {"path": "/up"}}))[0] == 400
    assert (await admin.send("PUT", "/services/web", {"health_check": removal}))[0] == 200
    assert (await admin.send("POST", "/services", {"name": "api", "health_check": removal}))[0] == 201
    assert [each.health_check for each in world.fsm.state.services.values()] == [None, None]
    assert not (await admin.send("PUT", "/services/web", {"health_check": None, "prefer": "any"}))[1].get("warnings")


def test_removing_a_health_check_needs_feature_level_9() -> None:
    assert compute_required_feature_level(UpdateService(name="web", health_check=ServiceCheck(disable=True))) == 9


async def test_weights_need_a_strategy_that_uses_them_when_they_are_set(admin: Any) -> None:
    split: dict[str, Any] = {"name": "split", "weights": {"blue": 9, "green": 1}}
    status, error = await admin.send("POST", "/services", split)
    assert (status, error["message"].partition(":")[0]) == (400, "weights")
    assert (await admin.send("POST", "/services", {**split, "load_balancing_strategy": "random"}))[0] == 201
    assert (await admin.send("PUT", "/services/split", {"weights": {"blue": 1}}))[0] == 200
    assert (await admin.send("PUT", "/services/split", {"load_balancing_strategy": "round-robin"}))[0] == 200
    assert (await admin.get("/services/split"))["weights"] == {"blue": 1}


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({}, "expected at least one of load_balancing_strategy"),
        ({"load_balancing_strategy": "best"}, "load_balancing_strategy"),
        ({"weights": {"web": 1001}}, "weights"),
        ({"weights": {"web": 2}}, "weights: expected load_balancing_strategy weighted-round-robin"),
        ({"endpoints": [{"ip_address": "192.0.2.1", "weight": 2}]}, "endpoints[0].weight: expected"),
        ({"session_timeout": "soon"}, "session_timeout"),
        ({"endpoints": [{"ip_address": "10.245.0.1"}]}, "endpoints[0].ip_address"),
        ({"health_check": {"protocol": "carrier-pigeon"}}, "health_check.protocol"),
    ],
)
async def test_invalid_settings_are_refused_with_the_name_of_their_field(
    admin: Any, change: dict[str, Any], message: str
) -> None:
    await admin.send("POST", "/deploy", {"name": "web", "image": "x"})
    before = await admin.get("/services/web")
    status, error = await admin.send("PUT", "/services/web", change)
    assert status == 400
    assert message in error["message"]
    assert await admin.get("/services/web") == before


async def test_an_app_has_a_service_for_some_of_its_ports(admin: Any, world: Any) -> None:
    ports = [
        {"container_port": 8080, "service_port": 80},
        {"container_port": 9090, "service": "metrics"},
        {"container_port": 2222, "service_port": 22, "service": "shared"},
    ]
    await admin.send("POST", "/services", {"name": "shared"})
    await world.deploy("web", replicas=1, ports=ports)
    await world.deploy("git", replicas=1, ports=[{"container_port": 22, "service": "shared"}])

    async def shown() -> dict[str, tuple[list[str], list[Any], list[Any]]]:
        details = [await admin.get(f"/services/{each['name']}") for each in (await admin.get("/services"))["services"]]
        return {each["name"]: (each["apps"], each["ports"], [e["port"] for e in each["endpoints"]]) for each in details}

    assert await shown() == {
        "git": (["git"], [], [None]),
        "metrics": (["web"], [{"port": 9090}], [9090]),
        "shared": (["git", "web"], [{"port": 22}], [22, 2222]),
        "web": (["web"], [{"port": 80, "target_port": 8080}], [8080]),
    }
    status, error = await admin.send("DELETE", "/services/metrics")
    assert (status, error["message"]) == (409, "service 'metrics' is that of web: it goes with its last app")
    await admin.send("DELETE", "/apps/web")
    assert (await shown()).keys() == {"git", "shared"}
