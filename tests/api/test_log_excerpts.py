"""Tests that no response quotes a log to a user without the permission `logs:read`."""

import json
from typing import Any

import pytest

from api.catalog import all_routes
from consensus import commands
from consensus.model.alert import LOG_LINES_PREFIX, Alert, Severity
from consensus.model.deployment import Change, DeploymentAction, FailedReplica
from tests.api import git_stacks
from tests.api.conftest import Client
from tests.api.test_scopes import scoped

MARKER = "zebra"
RESOURCES = ("apps", "deployments", "containers", "jobs", "alerts", "events")
QUERIES = (
    "stacks { history { message } source { last_run { message } } }",
    "pipelines { last_run_message }",
    "pipeline_runs { message }",
    "deployments { failed_replicas { logs } }",
    "deployments { progress { failed_replicas { logs } } }",
    "alerts { message }",
    "events { data }",
)


async def plant_marker(world: Any) -> dict[str, str]:
    """Fail a build, a deployment and a job, each with the marker in its log. Return the values for paths."""
    admin = Client(world, await world.login())
    status, answer = await admin.send("PUT", "/stacks/shop/source", {"repository_url": git_stacks.URL})
    assert status < 300, answer
    await git_stacks.execute(world, services=git_stacks.SERVICES)
    await git_stacks.push(world, "b", failure=f"deploy: the build failed\n  {MARKER}")
    (app,) = (key for key in world.fsm.state.apps if key.endswith("web"))
    failed = (await world.propose(commands.CreateDeployment(app, Change(image="bad:1"), execute=True))).deployment_id
    replicas = (FailedReplica(container_id="web.1.a", node_id="node-1", last_lines=[MARKER]),)
    version = world.fsm.state.deployments[failed].version
    await world.propose(
        commands.AdvanceDeployment(failed, version, DeploymentAction.FAIL, "exited", failed_replicas=replicas)
    )
    message = f"run 1 failed{LOG_LINES_PREFIX}{MARKER}"
    alert = Alert(
        id="job-failed.web", severity=Severity.WARNING, resource=f"app/{app}", message=message, created_at_s=0.0
    )
    await world.propose(commands.RaiseAlert(alert))
    run = git_stacks.list_runs(world)[-1].id
    return {"stack_name": "shop", "app_name": "web", "run_id": run, "entry": run, "number": "1", "deployment": failed}


async def list_quoting_requests(client: Client, values: dict[str, str]) -> set[str]:
    """Return the read routes and the GraphQL queries whose responses have the marker."""
    found = set()
    for route in all_routes():
        if route.method != "GET" or route.media_type == "text/event-stream":
            continue
        for key in ("shop", "web", "job-failed.web", values["deployment"]) if "{id}" in route.path else ("",):
            path = route.path
            for name, value in (values | {"id": key}).items():
                path = path.replace(f"{{{name}}}", value)
            query = "?namespace=shop" * route.takes_namespace_parameter
            response = await client._client.open(f"/api{path}{query}", headers=client.headers)
            if MARKER.encode() in await response.get_data():
                found.add(route.path)
    for query in QUERIES:
        response = await client._client.post("/api/graphql", json={"query": f"{{ {query} }}"}, headers=client.headers)
        answer = await response.get_json()
        assert not answer.get("errors"), answer
        if MARKER in json.dumps(answer):
            found.add(query)
    return found


@pytest.mark.slow
async def test_only_users_who_may_read_logs_get_their_lines(world: Any) -> None:
    values = await plant_marker(world)
    reads = [("read", resource, "namespace/shop") for resource in RESOURCES]
    without = await scoped(world, *reads, ("read", "logs", "namespace/other"))
    assert await list_quoting_requests(without, values) == set()
    assert (await without.get("/stacks/shop"))["source"]["last_run"]["message"] == "deploy: the build failed"
    reader = await scoped(world, *reads, ("read", "logs", "namespace/shop"), name="reader")
    assert await list_quoting_requests(reader, values) >= {
        *QUERIES,
        "/alerts",
        "/events",
        "/cicd/pipelines/{id}/runs",
        "/deployments/{id}",
        "/stacks/{stack_name}/history",
    }
