"""Tests the routes that configure the export of metrics, traces and logs."""

from typing import Any

import pytest

from tests.api.conftest import World

ALL = ["node", "container", "health", "network", "scheduler"]


async def test_the_metrics_port_is_set_and_unset(world: Any, admin: Any) -> None:
    assert (await admin.get("/observability"))["metrics"] == {"port": 0, "path": "/metrics", "collectors": ALL}
    configure, end = "/observability/metrics/configure", "/observability/metrics"
    assert (await admin.send("POST", configure, {}))[1]["port"] == 9090
    _, answer = await admin.send("POST", configure, {"path": "/numbers", "collectors": ["health", "node", "node"]})
    assert answer == {
        "port": 9090,
        "path": "/numbers",
        "collectors": ["node", "health"],
        "message": "Metrics configured successfully",
    }
    assert (await admin.send("POST", configure, {"port": 9100, "collectors": []}))[1]["collectors"] == ALL

    answer = await admin.get("/observability")
    assert answer["metrics"] == {"port": 9100, "path": "/numbers", "collectors": ALL}
    working = {"name": "metrics", "state": "working", "message": "port 9090, path /metrics", "sent": 3, "dropped": 0}
    assert answer["nodes"] == [{"node_id": "node-1", **working}]
    world.exports.silent.add("node-1")
    problem = {"node_id": "node-1", "message": "node node-1 does not respond: timeout"}
    assert (await admin.get("/observability"))["problems"] == [problem]

    assert (await admin.send("DELETE", end))[0] == 200
    assert (await admin.get("/observability"))["metrics"] == {"port": 0, "path": "/metrics", "collectors": ALL}


async def test_a_metrics_port_that_is_not_usable_is_not_reported_as_a_success(world: Any, admin: Any) -> None:
    async def configure(**body: Any) -> list[str]:
        status, answer = await admin.send("POST", "/observability/metrics/configure", body)
        assert (status, "successfully" in answer["message"]) == (200, "warnings" not in answer)
        return list(answer.get("warnings", ()))

    world.exports.problem = "port 9090 cannot be opened: address already in use"
    assert await configure() == await configure(path="/x") == [f"node node-1: {world.exports.problem}; it keeps trying"]
    assert await configure(port=0) == []
    world.exports.problem = ""
    await admin.send(
        "POST", "/deploy", {"name": "web", "image": "x", "ports": [{"container_port": 80, "host_port": 9100}]}
    )
    assert await configure(port=9100) == ["app 'web' publishes port 9100, and gets the connections to it"]
    world.exports.silent.add("node-1")
    assert await configure(port=9090) == [
        "port 9090 was not checked on node node-1: node node-1 does not respond: timeout"
    ]


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({"port": 70000}, "port"),
        ({"path": "metrics"}, "path"),
        ({"collectors": ["disk"]}, "collectors"),
        ({"colour": "red"}, "colour"),
    ],
)
async def test_invalid_settings_change_nothing(admin: Any, body: dict[str, Any], field: str) -> None:
    status, error = await admin.send("POST", "/observability/metrics/configure", {"port": 9100, **body})
    assert status == 400
    assert field in error["message"]
    assert (await admin.get("/observability"))["metrics"]["port"] == 0


async def test_the_trace_target_is_set_and_unset(admin: Any) -> None:
    off = {"endpoint": "", "service_name": "hivemind", "sample_rate": 1.0, "secret": ""}
    assert (await admin.get("/observability"))["tracing"] == off
    configure, test = "/observability/tracing/configure", "/observability/tracing/test"
    assert (await admin.send("POST", test))[0] == 409
    assert (await admin.send("POST", configure, {}))[1]["message"].startswith("endpoint: expected a URL")
    _, error = await admin.send("POST", configure, {"endpoint": "http://jaeger:14268/api/traces", "sample_rate": 10})
    assert error["message"] == "tracing.sample_rate: expected a number from 0 to 1, got 10.0"
    target = {"endpoint": "http://jaeger:14268/api/traces", "sample_rate": 0.1}
    answer = (await admin.send("POST", configure, target))[1]
    assert answer == {**off, **target, "message": "Tracing configured successfully"}
    assert (await admin.send("POST", test))[1]["taken"] is True
    assert (await admin.send("DELETE", "/observability/tracing"))[0] == 200
    assert (await admin.get("/observability"))["tracing"] == off


async def test_the_log_target_is_set_and_unset(world: Any, admin: Any) -> None:
    off = {"endpoint": "", "index": "hivemind-logs", "level": "info", "secret": "", "tenant_id": ""}
    assert (await admin.get("/observability"))["logging"] == off
    configure, test = "/observability/logging/configure", "/observability/logging/test"
    assert (await admin.send("POST", test))[0] == 409
    assert (await admin.send("POST", configure, {"level": "info"}))[1]["message"].startswith("endpoint: expected a URL")
    _, answer = await admin.send("POST", configure, {"endpoint": "http://es:9200", "level": "debug"})
    assert answer == {
        **off,
        "endpoint": "http://es:9200",
        "level": "debug",
        "message": "Logging configured successfully",
    }
    assert (await admin.send("POST", test))[1] == {"taken": True, "message": "The target accepted a test item"}
    world.exports.problem = "http://es:9200 answers 401: no"
    assert (await admin.send("POST", test))[1] == {"taken": False, "message": "http://es:9200 answers 401: no"}
    assert (await admin.send("DELETE", "/observability/logging"))[0] == 200
    assert (await admin.get("/observability"))["logging"] == off


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (
            {"endpoint": "es:9200"},
            "logging.endpoint: expected a URL without a login, such as http://elasticsearch:9200",
        ),
        ({"endpoint": "http://elastic:pass@es:9200"}, "logging.endpoint: expected a URL without a login"),
        ({"tenant_id": "a\nb"}, "logging.tenant_id: expected up to 150 letters"),
        ({"index": "Logs of mine"}, "logging.index: expected small letters, digits"),
        ({"secret": "es-login"}, "secret: there is no secret 'es-login'"),
        ({"level": "loud"}, "level"),
    ],
)
async def test_an_invalid_target_changes_nothing(admin: Any, body: dict[str, Any], message: str) -> None:
    body = {"endpoint": "http://es:9200", **body}
    status, error = await admin.send("POST", "/observability/logging/configure", body)
    assert (status, message in error["message"]) == (400, True), error
    assert "pass" not in error["message"]
    assert (await admin.get("/observability"))["logging"]["endpoint"] == ""


async def test_only_admins_configure_exports(world: Any, make_client: Any) -> None:
    operator = make_client(world, await world.login("olga"))
    assert (await operator.send("POST", "/observability/metrics/configure", {"port": 9100}))[0] == 403


async def test_during_an_upgrade_log_export_refuses_a_tenant_but_can_be_turned_off(make_client: Any) -> None:
    world, configure = World(), "/observability/logging/configure"
    await world.found(feature_level=3)
    admin = make_client(world, await world.login())
    status, answer = await admin.send("POST", configure, {"endpoint": "http://es:9200", "tenant_id": "a"})
    assert (status, "level 4" in answer["message"]) == (409, True), answer
    assert (await admin.send("POST", configure, {"endpoint": "http://es:9200"}))[0] == 200
    assert (await admin.send("DELETE", "/observability/logging"))[0] == 200
