"""Tests that each REST read route has a GraphQL field, or a reason in WITHOUT."""

from typing import Any

import pytest
from graphql import GraphQLNonNull, GraphQLObjectType, get_named_type
from msgspec import inspect

from api.catalog import all_routes
from api.dispatch.crud_resource import CrudResource
from api.graphql.schema import schema
from api.resources.route import Route
from api.routes.resource_types import RESOURCE_TYPES

BYTES = "the response is raw bytes or text"
ON_DEMAND = "each call needs a request to another node, but queries read only the local replica"
FIELDS = {
    "GET /apps": "apps",
    "GET /apps/{app_name}": "app",
    "GET /apps/{app_name}/history": "app.history",
    "GET /stacks": "stacks",
    "GET /helm/repositories": "helm_repositories",
    "GET /helm/releases": "helm_releases",
    "GET /stacks/{stack_name}": "stack",
    "GET /stacks/{stack_name}/previews": "stack.previews",
    "GET /stacks/{stack_name}/deploys": "stack.deploys",
    "GET /stacks/{stack_name}/history": "stack.history",
    "GET /alerts": "alerts",
    "GET /alerts/{id}": "alert",
    "GET /deployments": "deployments",
    "GET /deployments/{id}": "deployment",
    "GET /deployments/{id}/status": "deployment.progress",
    "GET /cicd/pipelines": "pipelines",
    "GET /cicd/pipelines/{id}": "pipeline",
    "GET /cicd/pipelines/{id}/runs": "pipeline_runs",
    "GET /cicd/pipelines/{id}/runs/{run_id}": "pipeline_run",
    "GET /jobs": "jobs",
    "GET /jobs/{name}": "job",
    "GET /jobs/{name}/runs": "job.runs",
    "GET /jobs/{name}/runs/{run_id}": "run",
    "GET /containers": "containers",
    "GET /containers/{container_id}": "container",
    "GET /containers/{container_id}/stats": "container.metrics",
    "GET /health": "health.components.containers",
    "GET /services": "services",
    "GET /services/{service_name}": "service",
    "GET /backup-schedules": "backup_schedules",
    "GET /backup-schedules/{name}": "backup_schedule",
    "GET /databases": "databases",
    "GET /databases/{app_name}": "database",
    "GET /volumes": "volumes",
    "GET /volumes/{volume_name}": "volume",
    "GET /kept-copies": "kept_copies",
    "GET /kept-copies/{copy_id}": "kept_copy",
    "GET /volumes/{volume_name}/snapshots": "volume.snapshots",
    "GET /certificates": "certificates",
    "GET /certificates/{certificate_name}": "certificate",
    "GET /security/secrets": "secrets",
    "GET /security/secrets/{secret_name}": "secret",
    "GET /security/secrets/{secret_name}/versions": "secret.history",
    "GET /config-files": "config_files",
    "GET /config-files/{config_file_name}": "config_file",
    "GET /config-files/{config_file_name}/content": "config_file.content",
    "GET /config-files/{config_file_name}/versions": "config_file.history",
    "GET /addresses": "floating_addresses",
    "GET /addresses/{address}": "floating_address",
    "GET /domains": "domains",
    "GET /domains/{domain}": "domain",
    "GET /namespaces": "namespaces",
    "GET /tenants": "tenants",
    "GET /tenants/{tenant_id}": "tenant",
    "GET /tenants/{tenant_id}/usage": "tenant.usage",
    "GET /nodes": "nodes",
    "GET /images": "images",
    "GET /images/held": "cluster_images",
    "GET /nodes/{node_id}": "node",
    "GET /overlay": "overlay.nodes",
    "GET /cluster/reboot": "reboot_status",
    "GET /priority-classes": "priority_classes",
    "GET /cluster": "cluster",
    "GET /config": "settings",
    "GET /config/{key}": "setting",
    "GET /auth/api-keys": "api_keys",
    "GET /cluster/join-tokens": "join_tokens",
    "GET /users": "users",
    "GET /users/{user_id}": "user",
    "GET /groups": "groups",
    "GET /groups/{group_name}": "group",
    "GET /roles": "roles",
    "GET /roles/{role_name}": "role",
    "GET /audit": "audit",
    "GET /events": "events",
    **{f"GET {noun.path}": noun.plural for noun in RESOURCE_TYPES if isinstance(noun, CrudResource)},
    **{f"GET {noun.item_path}": noun.snake_case_name for noun in RESOURCE_TYPES if isinstance(noun, CrudResource)},
}
WITHOUT = {
    "GET /owners": "the objects have their owners as fields",
    "GET /apps/{app_name}/logs": BYTES,
    "GET /stacks/{stack_name}/logs": BYTES,
    "GET /helm/releases/{release_name}": "its values and objects are encrypted, and need a request of their own",
    "GET /stacks/{stack_name}/file": "it is encrypted, and needs a request of its own",
    **dict.fromkeys(
        (f"GET /catalog/{path}" for path in ("templates", "templates/{template_name}", "installed", "sources")),
        "the catalogue is loaded only by its own routes",
    ),
    "GET /operations": "its items are derived, and have no identity",
    "GET /stacks/{stack_name}/settings": "they are encrypted, and need a request of their own",
    "GET /stacks/{stack_name}/variables": "they are encrypted, and their stack need not exist",
    "GET /stacks/{stack_name}/availability": "its stack need not exist",
    "GET /stacks/{stack_name}/restores": "its stack need not exist",
    "GET /stacks/{stack_name}/restores/{number}": "its stack need not exist",
    "GET /stacks/{stack_name}/deploys/{number}": "its logs need a further permission; stack.deploys has its result",
    "GET /stacks/{stack_name}/history/{entry}": "stack.history has the same fields",
    "GET /stacks/{stack_name}/history/{entry}/log": BYTES,
    "GET /helm/charts": "each call asks the repositories",
    "GET /containers/{container_id}/logs": BYTES,
    "GET /containers/{container_id}/files": BYTES,
    "GET /jobs/{name}/runs/{run_id}/logs": BYTES,
    "GET /backup-schedules/{name}/backups": "a node lists the backup store at each call",
    "GET /backups/points": "the repository is listed at each call",
    "GET /backups/policy": "one setting of the cluster, which no other object refers to",
    "GET /backups/stacks": "it asks nodes for their progress, and also has namespaces that are no stacks",
    "GET /backups/stacks/{stack_name}": "it asks nodes for their progress, and its namespace need not be a stack",
    "GET /backup-schedules/{name}/backups/{backup}": BYTES,
    "GET /volumes/{volume_name}/backup": BYTES,
    "GET /kept-copies/{copy_id}/files": "asks the copy's node",
    "GET /kept-copies/{copy_id}/files/archive": BYTES,
    "GET /kept-copies/{copy_id}/backup": BYTES,
    "GET /volumes/{volume_name}/file": BYTES,
    "GET /volumes/{volume_name}/files": "asks the volume's node",
    "GET /stacks/{stack_name}/adoption": "asks the nodes for their containers",
    "GET /stacks/{stack_name}/survival": "runs the scheduler for each node, which a list would do for each stack",
    "GET /nodes/{node_id}/survival": "likewise",
    "GET /cluster/backup": BYTES,
    "GET /metrics": BYTES,
    "GET /health/ready": "load balancers read its status code",
    "GET /metrics/targets": "Prometheus asks for it",
    "GET /containers/{container_id}/metrics": BYTES,
    "GET /history": ON_DEMAND,
    "GET /apps/{app_name}/requests": ON_DEMAND,
    "GET /openapi.json": "it describes REST; GraphQL has introspection",
    "GET /docs": "it describes REST; GraphQL has introspection",
    "GET /stream/events": "subscriptions stream events",
    "GET /cluster/token": "a secret needs a request of its own",
    "GET /cluster/keys": ON_DEMAND,
    "GET /cluster/upgrade": ON_DEMAND,
    "GET /auth/me": "it describes the credentials of a request, not the cluster",
    "GET /auth/sso": "the login page reads it without credentials",
    "GET /health/container/{container_id}": ON_DEMAND + "; Container.health has the current status",
    "GET /health/node/{node_id}": ON_DEMAND + "; Node has the current status and load",
    "GET /volumes/{volume_name}/usage": ON_DEMAND,
    "GET /volumes/{volume_name}/replacement": ON_DEMAND,
    "GET /databases/{app_name}/restore-ranges": ON_DEMAND,
    "GET /databases/{app_name}/login": "it has commands for people",
    "GET /databases/{app_name}/url": "a secret needs a request of its own",
    "GET /images/pulls": ON_DEMAND,
    "GET /observability": ON_DEMAND,
    "GET /cloud/instances": "each call asks the providers; Node.cloud_instance names those of nodes",
    "GET /cloud/instances/{machine_name}": "each call asks the provider",
    "GET /cloud/providers/{provider_name}/types": "each call asks the provider",
    "GET /cloud/providers/{provider_name}/ssh-keys": "each call asks the provider",
    "GET /cloud/providers/{provider_name}/networks": "each call asks the provider",
    "GET /cicd/pipelines/{id}/runs/{run_id}/log": BYTES,
}
READS = [route for route in all_routes() if route.reads]


@pytest.mark.parametrize("route", READS, ids=lambda route: route.name)
def test_each_read_has_a_field_or_a_reason(route: Route[Any]) -> None:
    assert (route.name in FIELDS) is not (route.name in WITHOUT)
    if route.name in WITHOUT:
        return
    kind: Any = schema().query_type
    for step in FIELDS[route.name].split("."):
        assert isinstance(kind, GraphQLObjectType)
        assert step in kind.fields, f"{kind.name} has no field {step!r}"
        kind = get_named_type(kind.fields[step].type)


def test_the_lists_name_exactly_the_existing_routes() -> None:
    assert {*FIELDS, *WITHOUT} == {route.name for route in READS}


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("{ api_keys { name created_by } }", {"api_keys": [{"name": "ci", "created_by": "admin"}]}),
        (
            '{ setting(id: "scheduler.strategy") { key default } }',
            {"setting": {"key": "scheduler.strategy", "default": "WorstFit"}},
        ),
        ("{ health { status components { nodes { total } } } }", None),
        ("{ overlay { ranges nodes { node_id mode } } }", None),
        ('{ app(id: "web") { history { number reason current } } }', None),
        ('{ events(types: ["container_created"], limit: 1) { type data } }', None),
    ],
)
async def test_selected_fields_return_data(world: Any, admin: Any, query: str, expected: Any) -> None:
    await world.deploy("web")
    await admin.send("POST", "/auth/api-keys", {"name": "ci"})
    status, body, _ = await admin.request("POST", "/graphql", {"query": query})
    assert (status, "errors" in body) == (200, False), body
    (value,) = body["data"].values()
    assert value
    if expected is not None:
        assert body["data"] == expected


async def test_past_events_equal_those_of_rest(world: Any, admin: Any) -> None:
    await world.deploy("web")
    rest = (await admin.get("/events?limit=3"))["events"]
    query = "{ events(limit: 3) { id type data } }"
    assert (await admin.request("POST", "/graphql", {"query": query}))[1]["data"]["events"] == rest
    query = f'{{ events(since: "{rest[0]["id"]}", limit: 1) {{ id }} }}'
    assert (await admin.request("POST", "/graphql", {"query": query}))[1]["data"] == {"events": [{"id": rest[1]["id"]}]}
    for bad, parameter in (('since: "x"', "since"), ("limit: 0", "limit"), ('types: ["nothing"]', "types")):
        query = f"{{ events({bad}) {{ id }} }}"
        (error,) = (await admin.request("POST", "/graphql", {"query": query}))[1]["errors"]
        assert error["extensions"] == {"code": "invalid_request"}
        assert parameter in error["message"]


async def test_api_keys_of_other_users_are_hidden(world: Any, admin: Any, make_client: Any) -> None:
    _, made = await admin.send("POST", "/auth/api-keys", {"name": "ci"})
    vera = make_client(world, await world.login("vera"))
    query = f'{{ api_keys {{ name }} api_key(id: "{made["id"]}") {{ name }} }}'
    assert (await vera.request("POST", "/graphql", {"query": query}))[1]["data"] == {"api_keys": [], "api_key": None}


async def test_the_spec_of_a_job_equals_that_of_rest(world: Any, admin: Any) -> None:
    spec = {"name": "report", "image": "report:1", "schedule": "@daily", "resources": {"memory": "1G"}}
    await admin.send("POST", "/jobs", spec)
    query = '{ job(id: "report") { spec } }'
    _, body, _ = await admin.request("POST", "/graphql", {"query": query})
    rest = (await admin.get("/jobs/report"))["spec"]
    assert body["data"] == {"job": {"spec": rest}}
    assert rest.items() >= spec.items()


@pytest.mark.parametrize("noun", RESOURCE_TYPES, ids=lambda noun: noun.name)
def test_each_field_that_may_be_null_is_declared_so(noun: Any) -> None:
    declared = schema().type_map[noun.name].fields
    nullable = [
        field.encode_name
        for field in inspect.type_info(noun.detail_type).fields
        if isinstance(field.type, inspect.UnionType) and field.type.includes_none
    ]
    assert [name for name in nullable if name in declared and isinstance(declared[name].type, GraphQLNonNull)] == []
