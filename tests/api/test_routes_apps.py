"""Tests apps over the API: deploy, list, scale, restart."""

from typing import Any

from msgspec.structs import replace

from consensus.commands import ReportConditions, ReportFacts
from consensus.model.node import ConditionKind, NodeCondition

REFERENCE_DEPLOY: dict[str, Any] = {
    "image": "nginx:latest",
    "name": "web-server",
    "service": "web.local",
    "replicas": 2,
    "resources": {"cpu": 0.5, "memory": "256M", "cpu_limit": 1.0, "memory_limit": "512M"},
    "env": {"ENV_VAR1": "value1", "ENV_VAR2": "value2"},
    "volumes": [{"name": "data-volume", "mount_path": "/data"}],
    "ports": [{"container_port": 80, "host_port": 8080, "protocol": "tcp"}],
    "health_check": {
        "command": "curl -f http://localhost/",
        "interval": "30s",
        "timeout": "5s",
        "retries": 3,
        "start_period": "60s",
    },
    "node_affinity": "role=frontend",
    "service_affinity": "app=api",
    "priority_class": "high-priority",
}


async def test_a_deploy_responds_as_in_the_api_reference(admin: Any, world: Any) -> None:
    status, data = await admin.send("POST", "/deploy", REFERENCE_DEPLOY)
    assert status == 201
    assert data == {
        "app_id": "web-server",
        "container_ids": [task.id for task in world.fsm.state.list_app_tasks("web-server")],
        "service_id": "web.local",
        "message": "Application deployed successfully",
    }
    assert len(data["container_ids"]) == 2


async def test_the_detail_of_an_app_shows_every_submitted_field(admin: Any) -> None:
    await admin.send("POST", "/deploy", REFERENCE_DEPLOY)
    detail = await admin.get("/apps/web-server")
    for name, value in REFERENCE_DEPLOY.items():
        if name == "volumes":
            value = [{**mount, "read_only": False} for mount in value]
        if name == "ports":
            value = [{**port, "node_port": None} for port in value]
        if name == "health_check":
            value = {"http": None, "tcp": None, "grpc": None, "disable": False, **value}
        assert detail[name] == value, name
    assert [c["status"] for c in detail["containers"]] == ["pending", "pending"]
    assert detail["created_at"] == "2025-06-15T15:06:40Z"


async def test_deploying_an_existing_name_is_a_conflict_that_suggests_put(admin: Any) -> None:
    await admin.send("POST", "/deploy", {"name": "web", "image": "x"})
    status, error = await admin.send("POST", "/deploy", {"name": "web", "image": "x"})
    assert (status, error["code"]) == (409, "resource_conflict")
    assert "PUT /apps/web" in error["message"]


async def test_an_invalid_field_is_named_by_its_path(admin: Any) -> None:
    spec = {"name": "web", "image": "x", "ports": [{"container_port": "eighty"}]}
    status, error = await admin.send("POST", "/deploy", spec)
    assert (status, error["code"]) == (400, "invalid_request")
    assert error["message"] == "ports[0].container_port: expected `int`, got `str`"
    status, error = await admin.send("POST", "/deploy", {"name": "web"})
    assert (status, error["message"]) == (400, "image: required, but missing")
    status, error = await admin.send("POST", "/deploy", {"name": "web", "image": "x", "ports": [{"port": 1}]})
    assert (status, error["message"]) == (
        400,
        "ports[0].port: unknown field; there are: container_port, host_address, host_port, mode, name, protocol,"
        " service, service_port",
    )
    status, error = await admin.send("POST", "/deploy", {"name": "w", "image": "x", "resources": {"memory": "lots"}})
    assert (status, error["message"]) == (400, "resources.memory: expected a size such as 256M or 1Gi, got 'lots'")


async def test_an_app_is_scaled_restarted_and_deleted(admin: Any, world: Any) -> None:
    await world.deploy("web", replicas=2)
    assert await admin.send("POST", "/scale", {"name": "web", "replicas": 5}) == (
        200,
        {
            "name": "web",
            "previous_replicas": 2,
            "new_replicas": 5,
            "message": "Application scaled successfully",
        },
    )
    assert await admin.send("POST", "/restart", {"name": "web"}) == (
        200,
        {"name": "web", "message": "Application restarted successfully"},
    )
    assert (await admin.get("/apps/web"))["generation"] == 2
    assert await admin.send("DELETE", "/apps/web") == (
        200,
        {"name": "web", "message": "Application deleted successfully"},
    )
    for method, path, body in (
        ("POST", "/scale", {"name": "web", "replicas": 1}),
        ("POST", "/restart", {"name": "web"}),
        ("DELETE", "/apps/web", None),
        ("GET", "/apps/web", None),
    ):
        status, error = await admin.send(method, path, body)
        assert (status, error["code"]) == (404, "resource_not_found"), path


async def test_the_list_has_the_fields_of_the_api_reference(admin: Any, world: Any) -> None:
    await world.deploy("web", service="web.local")
    (app,) = (await admin.get("/apps"))["apps"]
    assert {k: app[k] for k in ("name", "image", "replicas", "service", "created_at")} == {
        "name": "web",
        "image": "nginx:latest",
        "replicas": 2,
        "service": "web.local",
        "created_at": "2025-06-15T15:06:40Z",
    }
    assert (app["running_replicas"], app["status"]) == (2, "running")


async def test_a_deploy_updates_an_app_on_request(world: Any, admin: Any) -> None:
    spec = {"name": "web", "image": "x", "replicas": 1}
    status, made = await admin.send("POST", "/deploy?update=true", spec)
    assert (status, "deployment_id" in made) == (201, False)
    assert (await admin.send("POST", "/deploy", spec))[0] == 409
    status, updated = await admin.send("POST", "/deploy?update=true", {**spec, "image": "y"})
    assert (status, updated["message"]) == (201, "Application update started")
    assert world.fsm.state.deployments[updated["deployment_id"]].image == "y"


async def test_settings_that_an_engine_ignores_are_reported(admin: Any, world: Any) -> None:
    """By a plan, a deploy and an update."""
    spec = {"name": "web", "image": "x", "command": ["x"], "cpuset": "0"}
    requests = (
        ("POST", "/deploy?dry_run=true", spec),
        ("POST", "/deploy", spec),
        ("PUT", "/apps/web", spec),
    )
    for engine, expected in (("docker", []), ("process", ["cpuset has no effect on nodes with the process engine"])):
        facts = replace(world.fsm.state.nodes["node-1"].facts, engine=engine)
        await world.propose(ReportFacts(node_id="node-1", boot_id="b1", facts=facts))
        for request in requests:
            _, answer = await admin.send(*request)
            assert [text for text in answer.get("warnings", []) if "cpuset" in text] == expected, (
                engine,
                request,
                answer,
            )
        await admin.send("DELETE", "/apps/web")


async def test_a_memory_limit_that_a_node_ignores_is_reported(admin: Any, world: Any) -> None:
    async def list_warnings(**fields: Any) -> list[str]:
        spec = {"name": "web", "image": "x", "command": ["x"], **fields}
        status, answer = await admin.send("POST", "/deploy?dry_run=true", spec)
        assert status < 300, answer
        return [text for text in answer.get("warnings", []) if "not enforced" in text]

    limited = {"resources": {"memory_limit": "64M"}}
    assert await list_warnings(**limited) == []
    condition = NodeCondition(kind=ConditionKind.NO_MEMORY_LIMITS, message="no controller")
    await world.propose(ReportConditions("node-1", boot_id="b1", conditions=(condition,)))
    assert world.fsm.state.nodes["node-1"].schedulable
    assert await list_warnings() == []
    for fields in (limited, {"sidecars": [{"name": "side", "image": "x", "command": ["x"], **limited}]}):
        assert len(await list_warnings(**fields)) == 1
