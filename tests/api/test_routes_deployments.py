"""Tests deployments, updates and history over the API."""

from typing import Any

import pytest

REFERENCE: dict[str, Any] = {
    "app_name": "web",
    "image": "nginx:2",
    "replicas": 3,
    "strategy": {"type": "blue-green", "verification_timeout": 60},
    "environment": {"ENV_VAR1": "value1", "ENV_VAR2": "value2"},
    "labels": {"app": "web", "environment": "production"},
}


async def _create(admin: Any, **changed: Any) -> str:
    status, data = await admin.send("POST", "/deployments", {**REFERENCE, **changed})
    assert status == 201, data
    return str(data["id"])


async def test_a_deployment_responds_as_in_the_api_reference(admin: Any, world: Any) -> None:
    await world.deploy("web")
    status, created = await admin.send("POST", "/deployments", REFERENCE)
    assert status == 201
    deployment_id = created["id"]
    assert created == {"id": deployment_id, "app_name": "web", "message": "Deployment created successfully"}
    detail = await admin.get(f"/deployments/{deployment_id}")
    assert {name: detail[name] for name in REFERENCE} == REFERENCE
    assert (detail["status"], detail["created_at"], detail["completed_at"]) == ("pending", "2025-06-15T15:06:40Z", None)
    (item,) = (await admin.get("/deployments"))["deployments"]
    assert (item["strategy"], item["replicas"], item["image"]) == ("blue-green", 3, "nginx:2")
    progress = await admin.get(f"/deployments/{deployment_id}/status")
    assert progress == {
        "id": deployment_id,
        "status": "pending",
        "current_step": 0,
        "total_steps": 2,
        "current_replicas": 0,
        "target_replicas": 3,
        "message": "Not executed yet",
        "awaits": None,
        "app_name": "web",
    }
    assert await admin.send("POST", f"/deployments/{deployment_id}/execute") == (
        200,
        {"id": deployment_id, "message": "Deployment execution started"},
    )
    progress = await admin.get(f"/deployments/{deployment_id}/status")
    assert (progress["status"], progress["current_step"], progress["current_replicas"]) == ("in_progress", 1, 0)
    message = "Deploying new containers: 0 of 3 new replicas ready"
    (item,) = (await admin.get("/deployments"))["deployments"]
    detail, app = await admin.get(f"/deployments/{deployment_id}"), await admin.get("/apps/web")
    assert {progress["message"], item["message"], detail["message"], app["deployment_message"]} == {message}
    assert await admin.send("POST", f"/deployments/{deployment_id}/rollback") == (
        200,
        {"id": deployment_id, "message": "Deployment rollback started"},
    )
    assert (await admin.get(f"/deployments/{deployment_id}/status"))["status"] == "rolling_back"


async def test_the_list_is_filtered_and_paged(admin: Any, world: Any) -> None:
    await world.deploy("web")
    await world.deploy("api")
    first = await _create(admin)
    await _create(admin, app_name="api")
    await admin.send("POST", f"/deployments/{first}/execute")
    for query, expected in (
        ("", 2),
        ("?app_name=api", 1),
        ("?status=in_progress", 1),
        ("?status=failed", 0),
        ("?app_name=web&status=in_progress", 1),
    ):
        answer = await admin.get(f"/deployments{query}")
        assert (len(answer["deployments"]), answer["total"]) == (expected, expected), query
    answer = await admin.get("/deployments?limit=1&offset=1")
    assert (len(answer["deployments"]), answer["total"]) == (1, 2)


async def test_unknown_deployments_are_not_found_and_running_ones_conflict(admin: Any, world: Any) -> None:
    await world.deploy("web")
    status, error = await admin.send("POST", "/deployments", {**REFERENCE, "app_name": "none"})
    assert (status, error["code"]) == (404, "resource_not_found")
    for method, path in (
        ("GET", ""),
        ("GET", "/status"),
        ("POST", "/execute"),
        ("POST", "/rollback"),
        ("POST", "/promote"),
    ):
        status, error = await admin.send(method, f"/deployments/none{path}")
        assert (status, error["code"]) == (404, "resource_not_found"), path
    first, second = await _create(admin), await _create(admin)
    await admin.send("POST", f"/deployments/{first}/execute")
    for path in (f"/deployments/{first}/execute", f"/deployments/{second}/execute"):
        status, error = await admin.send("POST", path)
        assert (status, error["code"]) == (409, "resource_conflict"), path
    status, error = await admin.send("PUT", "/apps/web", {"name": "web", "image": "x"})
    assert (status, error["code"]) == (409, "resource_conflict")
    assert first in error["message"]


@pytest.mark.parametrize(
    ("strategy", "expected"),
    [
        (
            {"type": "sideways"},
            "strategy.type: expected one of simple, rolling-update, blue-green, canary, ab-testing, got 'sideways'",
        ),
        (
            {"type": "rolling-update", "order": "sideways"},
            "strategy.order: expected one of start-first, stop-first, got 'sideways'",
        ),
        (
            {"type": "rolling-update", "max_surge": 10**18},
            "strategy.max_surge: expected a number of replicas or percents such as 25%, got 1000000000000000000",
        ),
        (
            {"type": "rolling-update", "max_surge": 10**30},
            "strategy.max_surge: expected a number from -9223372036854775808 to 9223372036854775807",
        ),
        (
            {"type": "blue-green", "keep_old": 10**18},
            "strategy.keep_old: expected a hundred years at most, got 1000000000000000000",
        ),
        (
            {"type": "ab-testing", "variants": [{"image": "a b", "percentage": 50}]},
            "strategy.variants[0].image: expected the name of an image such as nginx:1.27, got 'a b'",
        ),
        ({"type": "canary", "percentage": 0}, "strategy.percentage: expected `int` >= 1"),
        ({"type": "simple", "steps": 3}, "strategy.steps: unknown field"),
        (
            {"type": "rolling-update", "max_surge": "lots"},
            "strategy.max_surge: expected a number of replicas or percents such as 25%, got 'lots'",
        ),
        ({"type": "ab-testing"}, "strategy.variants: required, but missing"),
        (
            {"type": "blue-green", "keep_old": "later"},
            "strategy.keep_old: expected a duration such as 30s, 5m or 250ms, got 'later'",
        ),
    ],
)
async def test_an_invalid_strategy_is_refused_with_the_name_of_its_field(
    admin: Any, world: Any, strategy: Any, expected: str
) -> None:
    await world.deploy("web")
    status, error = await admin.send("POST", "/deployments", {**REFERENCE, "strategy": strategy})
    assert (status, error["code"], error["message"]) == (400, "invalid_request", expected)


async def test_an_update_or_rollback_to_one_image_cannot_be_an_ab_test(admin: Any, world: Any) -> None:
    """It would deploy the images of the variants instead."""
    await world.deploy("web")
    strategy = {"type": "ab-testing", "variants": [{"image": "a", "percentage": 50}]}
    expected = "expected another than ab-testing: a test names its own images, so POST /deployments begins each"
    body = {"name": "web", "image": "nginx:2", "update_strategy": strategy}
    status, error = await admin.send("PUT", "/apps/web", body)
    assert (status, error["message"]) == (400, f"update_strategy: {expected}")
    status, error = await admin.send("POST", "/apps/web/rollback", {"strategy": strategy})
    assert (status, error["message"]) == (400, f"strategy: {expected}")


async def test_an_update_is_a_rolling_deployment(admin: Any, world: Any) -> None:
    await world.deploy("web")
    status, data = await admin.send("PUT", "/apps/web", {"name": "web", "image": "nginx:2", "replicas": 2})
    assert (status, data["name"], data["message"]) == (200, "web", "Application update started")
    detail = await admin.get(f"/deployments/{data['deployment_id']}")
    assert (detail["status"], detail["strategy"], detail["image"]) == (
        "in_progress",
        {"type": "rolling-update"},
        "nginx:2",
    )
    status, error = await admin.send("PUT", "/apps/none", {"name": "none", "image": "x"})
    assert status == 404
    status, error = await admin.send("PUT", "/apps/web", {"name": "other", "image": "x"})
    assert (status, error["message"]) == (400, "name: expected 'web', as in the path, got 'other'")


async def test_the_history_lists_revisions_that_a_rollback_can_choose(admin: Any, world: Any) -> None:
    await world.deploy("web", replicas=0, running=False)
    (entry,) = (await admin.get("/apps/web/history"))["revisions"]
    assert (entry["number"], entry["image"], entry["current"]) == (1, "nginx:latest", True)
    assert entry["spec"] == {"name": "web", "image": "nginx:latest", "replicas": 0}
    status, error = await admin.send("POST", "/apps/web/rollback", {"to": 7})
    assert (status, error["message"]) == (404, "app 'web' has no revision 7; there are: 1")
    status, error = await admin.send("POST", "/apps/web/rollback")
    assert status == 404
    status, data = await admin.send("POST", "/apps/web/rollback", {"to": 1})
    assert (status, data["message"]) == (200, "Rollback to revision 1 started")


@pytest.mark.parametrize(("method", "path"), [("PUT", "/apps/web"), ("POST", "/deploy?update=true")])
@pytest.mark.parametrize("given", [{}, {"replicas": 1}, {"replicas": 3}])
async def test_an_update_warns_if_it_scales_only_because_replicas_is_omitted(
    world: Any, admin: Any, method: str, path: str, given: dict[str, int]
) -> None:
    await world.deploy("web", replicas=3)
    _, answer = await admin.send(method, path, {"name": "web", "image": "other", **given})
    assert any("scaled from 3 to the default of 1" in each for each in answer.get("warnings", ())) is (not given)


async def test_a_new_app_does_not_list_the_deployments_of_a_deleted_app_of_that_name(world: Any, admin: Any) -> None:
    async def deploy_and_update() -> str:
        await world.deploy("web", namespace="shop")
        return str((await admin.send("PUT", "/apps/web", {"name": "web", "image": "other"}))[1]["deployment_id"])

    async def list_ids(query: str) -> set[str]:
        return {each["id"] for each in (await admin.get(f"/deployments?{query}"))["deployments"]}

    old = await deploy_and_update()
    assert (await admin.send("DELETE", "/apps/web"))[0] == 200
    assert await list_ids("app_name=web") == {old}
    new = await deploy_and_update()
    assert await list_ids("app_name=web") == await list_ids("app_name=shop/web") == {new}
    assert await list_ids("") == {old, new}
    _, body, _ = await admin.request("POST", "/graphql", {"query": "{ apps { deployments { id } } }"})
    assert body["data"]["apps"] == [{"deployments": [{"id": new}]}]


VARIANTS = [{"name": name, "image": f"nginx:{name}", "percentage": 50} for name in "ab"]
DATA = [{"name": "data", "mount_path": "/data"}]


async def _deploy_single_writer(admin: Any) -> None:
    assert (await admin.send("POST", "/deploy", {"name": "web", "image": "nginx:1", "volumes": DATA}))[0] == 201


@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize(
    ("strategy", "reason"),
    [
        ({"type": "blue-green"}, "may write to volume"),
        ({"type": "canary"}, "may write to volume"),
        ({"type": "rolling-update", "order": "start-first"}, "may write to volume"),
        ({"type": "ab-testing", "variants": VARIANTS}, "for an A/B test"),
    ],
)
async def test_a_deployment_that_cannot_be_executed_is_not_created(
    admin: Any, world: Any, strategy: dict[str, Any], reason: str, is_busy: bool
) -> None:
    await _deploy_single_writer(admin)
    if is_busy:
        assert (await admin.send("PUT", "/apps/web", {"name": "web", "image": "nginx:3", "volumes": DATA}))[0] == 200
    before = set(world.fsm.state.deployments)
    status, error = await admin.send("POST", "/deployments", {"app_name": "web", "image": "x:2", "strategy": strategy})
    assert (status, reason in error["message"], set(world.fsm.state.deployments)) == (409, True, before), error


@pytest.mark.parametrize(("strategy", "volumes"), [("rolling-update", DATA), ("blue-green", [])])
async def test_a_running_deployment_does_not_prevent_creating_another(
    admin: Any, strategy: str, volumes: list[Any]
) -> None:
    """The running deployment may even remove the volume that rules out the strategy."""
    await _deploy_single_writer(admin)
    assert (await admin.send("PUT", "/apps/web", {"name": "web", "image": "nginx:3", "volumes": volumes}))[0] == 200
    deployment_id = await _create(admin, replicas=1, strategy={"type": strategy})
    status, error = await admin.send("POST", f"/deployments/{deployment_id}/execute")
    assert (status, "wait for it" in error["message"]) == (409, True), error
