"""Tests how a stack reports the status of its last deploy."""

from typing import Any

import pytest

from api.views.stack import LazyStackView, apps_by_stack
from consensus.commands import AdvanceDeployment, PushImage
from consensus.model.cluster_image import ImageVersion
from consensus.model.deployment import DeploymentAction


async def deploy(admin: Any, world: Any, image: str, comment: str = "", restart: str = "always") -> Any:
    """Deploy a stack whose service `cache` has `image`, and return the id of its deployment."""
    world.clock.now_s += 1
    compose = {"services": {"web": {"image": "web"}, "cache": {"image": image, "restart": restart}}}
    status, answer = await admin.send("PUT", "/stacks/shop", {"compose": compose, "source": {"file": image + comment}})
    assert status == 200, answer
    world.clock.now_s += 1
    return next(each["deployment_id"] for each in answer["objects"] if each["name"] == "cache")


async def advance_deployment(world: Any, deployment_id: str, *moves: DeploymentAction) -> None:
    for move in moves:
        await world.propose(AdvanceDeployment(deployment_id, world.fsm.state.deployments[deployment_id].version, move))


async def read_result(admin: Any) -> tuple[list[str], list[str]]:
    stack, (item,) = await admin.get("/stacks/shop"), (await admin.get("/stacks"))["stacks"]
    assert item["failed_updates"] == stack["failed_updates"]
    return stack["deployment_ids"], stack["failed_updates"]


async def test_a_failure_stays_until_the_file_is_deployed_again_or_rolled_back(admin: Any, world: Any) -> None:
    await deploy(admin, world, "redis")
    assert await read_result(admin) == ([], [])
    times = [(await admin.get("/stacks/shop"))["deployed_at"]]
    for _ in range(2):
        attempt = await deploy(admin, world, "redsi")
        assert await read_result(admin) == ([attempt], [])
        await advance_deployment(world, attempt, DeploymentAction.FAIL, DeploymentAction.ROLLED_BACK)
        assert await read_result(admin) == ([attempt], ["cache"])
        times.append((await admin.get("/stacks/shop"))["deployed_at"])
    assert await deploy(admin, world, "redis") is None
    assert await read_result(admin) == ([], [])
    assert len({*times, (await admin.get("/stacks/shop"))["deployed_at"]}) == 4


async def test_a_deployment_unaffected_by_newer_files_still_determines_the_status(admin: Any, world: Any) -> None:
    await deploy(admin, world, "redis")
    attempt = await deploy(admin, world, "redsi")
    assert await deploy(admin, world, "redsi", " # again") == attempt
    assert await read_result(admin) == ([attempt], [])
    await advance_deployment(world, attempt, DeploymentAction.FAIL, DeploymentAction.ROLLED_BACK)
    assert await read_result(admin) == ([attempt], ["cache"])


async def test_a_deployment_cancelled_by_newer_files_is_not_a_failure(admin: Any, world: Any) -> None:
    await deploy(admin, world, "redis")
    await deploy(admin, world, "redsi")
    await deploy(admin, world, "redis")
    assert await read_result(admin) == ([], [])


async def test_a_restarted_one_shot_is_not_reported_as_failed(admin: Any, world: Any) -> None:
    await deploy(admin, world, "migrate:1", restart="no")
    attempt = await deploy(admin, world, "migrate:2", restart="no")
    await advance_deployment(world, attempt, DeploymentAction.FAIL)
    assert await read_result(admin) == ([attempt], ["cache"])
    await deploy(admin, world, "migrate:2", restart="no")
    assert await read_result(admin) == ([], [])


async def test_new_apps_are_watched_until_they_have_run_for_a_while(admin: Any, world: Any) -> None:
    await deploy(admin, world, "redis")
    key = "shop/cache" if "shop/cache" in world.fsm.state.apps else "cache"
    await world.run([task.id for task in world.fsm.state.list_app_tasks(key)])
    state, now_s = world.fsm.state, world.clock.now_s
    apps = apps_by_stack(state)["shop"]
    watched = [LazyStackView(state, "shop", apps, now_s + later_s, 10.0).watched_apps for later_s in (1, 11)]
    assert watched == [["cache"], []]


async def test_a_new_stack_of_the_same_name_has_no_deployments(admin: Any, world: Any) -> None:
    await deploy(admin, world, "redis")
    await deploy(admin, world, "redsi")
    assert (await admin.send("DELETE", "/stacks/shop"))[0] == 200
    world.clock.now_s += 1
    await admin.send("PUT", "/stacks/shop", {"compose": {"services": {"cache": {"image": "redis"}}}})
    assert await read_result(admin) == ([], [])


async def test_stopped_apps_do_not_count_as_running(admin: Any, world: Any) -> None:
    await deploy(admin, world, "redis")
    await admin.send("POST", "/stacks/shop/stop")
    stack = await admin.get("/stacks/shop")
    assert (stack["status"], stack["running_apps"], stack["apps"]) == ("scaled_down", 0, 2)


@pytest.mark.parametrize("is_replaced", [False, True], ids=["clone", "rollback"])
async def test_an_unchanged_build_keeps_the_running_image(admin: Any, world: Any, is_replaced: bool) -> None:
    async def push(digit: str) -> str:
        version = ImageVersion(
            digest=f"sha256:{digit * 64}", size_bytes=1, blobs=[], holders=["node-1"], made_from=digit
        )
        await world.propose(PushImage("staging", "shop-web", version))
        return version.digest

    digest = await push("a")
    assert (await admin.send("PUT", "/stacks/staging", {"compose": {"services": {"web": {"image": "shop-web"}}}}))[
        0
    ] == 200
    if is_replaced:
        await push("b")
    _, read = await admin.send("POST", "/stacks/staging/compose", {"file": "services: {web: {build: .}}"})
    status, plan = await admin.send("PUT", "/stacks/staging", {"compose": read["compose"], "dry_run": True})
    assert status == 200, plan
    assert read["compose"]["services"]["web"]["image"] == "shop-web" + f"@{digest}" * is_replaced
