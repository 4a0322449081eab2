"""Tests the routes for jobs and their runs."""

from typing import Any

import pytest

from tests.api.conftest import Client

JOB = {"name": "backup", "image": "busybox", "args": ["true"]}


async def create_job(admin: Client, **more: Any) -> dict[str, Any]:
    status, answer = await admin.send("POST", "/jobs", {**JOB, **more})
    assert status == 201, answer
    return dict(answer)


async def test_a_job_and_its_run_are_shown(admin: Client) -> None:
    answer = await create_job(admin, timeout="5m")
    run_id = answer["run_id"]
    (item,) = (await admin.get("/jobs"))["jobs"]
    assert (item["name"], item["active_runs"], item["last_run_id"]) == ("backup", 1, run_id)
    detail = await admin.get("/jobs/backup")
    assert detail["spec"] == {**JOB, "timeout": "5m"}
    run = await admin.get(f"/jobs/backup/runs/{run_id}")
    assert (run["status"], run["reason"], run["active"]) == ("running", "created", 1)
    assert [container["id"] for container in run["containers"]] == answer["container_ids"]
    assert (await admin.get("/jobs/backup/runs?status=succeeded"))["runs"] == []


async def test_a_run_is_stopped_and_deleted(admin: Client) -> None:
    run_id = (await create_job(admin))["run_id"]
    path = f"/jobs/backup/runs/{run_id}"
    assert (await admin.send("DELETE", path))[0] == 409
    assert (await admin.send("POST", f"{path}/stop"))[0] == 200
    assert (await admin.send("POST", f"{path}/stop"))[0] == 409
    assert (await admin.get(path))["message"] == "stopped by admin"
    assert (await admin.send("DELETE", path))[0] == 200
    assert (await admin.send("GET", path))[0] == 404


async def test_a_schedule_is_suspended_resumed_and_triggered_manually(admin: Client) -> None:
    assert (await create_job(admin, schedule="0 3 * * *", time_zone="Europe/Berlin"))["run_id"] is None
    assert (await admin.get("/jobs/backup"))["next_run_at"] is not None
    await admin.send("POST", "/jobs/backup/suspend")
    suspended = await admin.get("/jobs/backup")
    assert (suspended["suspended"], suspended["next_run_at"]) == (True, None)
    status, answer = await admin.send("POST", "/jobs/backup/trigger")
    assert (status, answer["run_id"] is not None) == (201, True)
    await admin.send("POST", "/jobs/backup/resume")
    status, answer = await admin.send("PUT", "/jobs/backup", {**JOB, "schedule": "@daily"})
    assert (status, (await admin.get("/jobs/backup"))["schedule"]) == (200, "@daily")
    assert (await admin.send("DELETE", "/jobs/backup"))[0] == 200
    assert (await admin.send("GET", "/jobs/backup"))[0] == 404


@pytest.mark.parametrize(
    ("more", "field"),
    [
        ({"schedule": "every day"}, "schedule"),
        ({"schedule": "@daily", "time_zone": "Nowhere"}, "time_zone"),
        ({"completions": 0}, "completions"),
        ({"backoff_limit": -1}, "backoff_limit"),
        ({"timeout": "soon"}, "timeout"),
        ({"concurrency_policy": "maybe"}, "concurrency_policy"),
        ({"kind": "app"}, "kind"),
        ({"replicas": 3}, "replicas"),
    ],
)
async def test_an_invalid_spec_is_refused_with_the_name_of_its_field(
    admin: Client, more: dict[str, Any], field: str
) -> None:
    status, error = await admin.send("POST", "/jobs", {**JOB, **more})
    assert (status, field in error["message"]) == (400, True), error
    assert (await admin.get("/jobs"))["total"] == 0


async def test_existing_names_conflict_and_unknown_names_are_not_found(admin: Client) -> None:
    await create_job(admin)
    assert (await admin.send("POST", "/jobs", JOB))[0] == 409
    assert (await admin.send("POST", "/deploy", {"name": "backup", "image": "x"}))[0] == 409
    assert (await admin.send("POST", "/jobs/none/trigger"))[0] == 404
    assert (await admin.send("GET", "/jobs/backup/runs/none"))[0] == 404


async def test_graphql_links_a_job_to_its_containers(admin: Client) -> None:
    answer = await create_job(admin)
    query = '{ job(id: "backup") { runs(limit: 5) { id job { name } containers(limit: 5) { id } } } }'
    status, body, _ = await admin.request("POST", "/graphql", {"query": query})
    assert status == 200
    job = body["data"]["job"]
    (run,) = job["runs"]
    assert (run["id"], run["job"]["name"]) == (answer["run_id"], "backup")
    assert [container["id"] for container in run["containers"]] == answer["container_ids"]
