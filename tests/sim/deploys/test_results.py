"""Tests that the cluster finishes an atomic deploy or rolls it back, and reports only what it has observed."""

import msgspec
import pytest
import trio

from hivemind.deploying.deploy_status import StackDeploy
from hivemind.progress.stack_progress import DeployUnsuccessful, print_result_and_require_success
from tests.sim.deploys.world import AFTER_MIGRATION, route, service

V1 = {"api": service(1), "web": service(1, **route())}


async def test_a_rename_moves_the_domain_only_when_the_successor_serves(clock, world):
    await world.deploy(V1)
    response = await world.submit({"api": service(2), "front": service(2, "slow-100", **route())})
    assert {(each["name"], each["change"]) for each in response["deferred"]} == {("web", "delete"), ("front", "create")}
    await trio.sleep(90)
    assert (world.app("web").spec.domains, world.app("front").spec.domains) == ({"shop.example.com"}, set())
    summary = (await world.admin.get("/stacks"))["stacks"][0]["last_deploy"]
    assert summary == {"number": 2, "status": "applying", "message": "waiting for front"}
    progress = {each["name"]: each["state"] for each in (await world.get(2))["services"]}
    assert progress == {"api": "ready", "front": "waiting"}
    result = await world.wait(2)
    assert (result["status"], result["current"], result["author"]) == ("succeeded", True, "ada")
    assert world.serving() == {"api": {"2"}, "front": {"2"}}
    assert world.app("front").spec.domains == {"shop.example.com"}
    assert next(each["fields"] for each in result["changes"] if each["name"] == "api") == ["env"]


async def test_a_broken_rename_is_rolled_back_and_keeps_the_last_lines(clock, world):
    await world.deploy(V1)
    web = world.fsm.state.list_app_tasks(world.app("web").name)
    result = await world.deploy({"api": service(2), "front": service(2, "broken", **route())})
    assert (result["status"], result["message"]) == ("rolled_back", "front fails: exited with code 1")
    assert result["failures"][0]["failed_replicas"][0]["logs"] == "last words of front\n"
    assert world.serving() == {"api": {"1"}, "web": {"1"}}
    assert world.versions() == {"api": "1", "web": "1"}
    assert [task.id for task in world.fsm.state.list_app_tasks(world.app("web").name)] == [web[0].id]
    assert (await world.admin.get("/stacks/shop"))["failed_updates"] == ["front"]


async def test_a_broken_update_rolls_back_the_other_services_too(clock, world):
    await world.deploy(V1)
    result = await world.deploy({"api": service(2, "broken"), "web": service(2, "slow-300", **route())})
    assert result["status"] == "rolled_back"
    assert result["message"].startswith("the update of api was rolled back: 1 of 1 new replicas fail")
    assert world.serving() == {"api": {"1"}, "web": {"1"}}


async def test_a_first_deploy_is_not_rolled_back(clock, world):
    result = await world.deploy({"api": service(1), "web": service(1, "broken")})
    assert (result["status"], result["message"]) == ("failed", "web fails: exited with code 1")
    assert world.versions() == {"api": "1", "web": "1"}


async def test_a_service_that_was_broken_before_does_not_roll_the_others_back(clock, world):
    await world.deploy({"api": service(1), "web": service(1, "broken")})
    result = await world.deploy({"api": service(2), "web": service(1, "broken")})
    assert result["status"] == "failed"
    assert "the rest of the deploy stays in place" in result["message"]
    assert world.serving() == {"api": {"2"}}


async def test_a_rollback_that_does_not_serve_says_that_the_site_is_down(clock, world):
    stop_first = {"deploy": {"update_config": {"order": "stop-first"}}}
    await world.deploy({"web": service(1, **stop_first)})
    world.also_broken.add("1")
    result = await world.deploy({"web": service(2, "broken", **stop_first)})
    assert result["status"] == "failed"
    assert "the previous version does not start either, so the site is down" in result["message"]
    assert "`hivemind rollback shop --stack --to 1`" in result["message"]


async def test_an_old_version_that_keeps_exiting_with_0_fails_the_rollback_before_the_deadline(clock, world):
    more = {"deploy": {"update_config": {"order": "stop-first"}}, "healthcheck": {"test": ["CMD", "true"]}}
    await world.deploy({"web": service(1, "supervised", **more)})
    world.also_broken.add("1")
    result = await world.deploy({"web": service(2, "broken", **more)})
    assert "so the site is down: web fails: exited with code 0" in result["message"]


async def test_an_unchanged_migration_that_fails_late_fails_the_deploy(clock, world):
    services = {"migrate": service(1, "migrate-35"), "web": service(1, **AFTER_MIGRATION)}
    assert (await world.deploy(services))["status"] == "succeeded"
    number = (await world.submit(services))["deploy"]
    await trio.sleep(30)
    assert (await world.get(number))["message"] == "waiting for migrate"
    assert (await world.wait(number))["status"] == "succeeded"
    assert world.migrations == {"1": 2}
    world.also_broken.add("1")
    result = await world.deploy(services)
    assert (result["status"], result["failures"][0]["name"]) == ("failed", "migrate")


async def test_a_failed_migration_keeps_the_old_code_and_does_not_run_the_old_migration(clock, world):
    await world.deploy({"migrate": service(1, "migrate-5"), "web": service(1, **AFTER_MIGRATION)})
    result = await world.deploy({"migrate": service(2, "fail-40"), "web": service(2, **AFTER_MIGRATION)})
    assert result["status"] == "rolled_back"
    assert "exited with code 3" in result["message"]
    assert (world.serving(), world.migrations) == ({"web": {"1"}}, {"1": 1, "2": 1})


async def test_a_new_migration_has_no_deadline(clock, world):
    await world.deploy({"api": service(1)})
    services = {"api": service(1), "migrate": service(2, "migrate-3000"), "web": service(2, **AFTER_MIGRATION)}
    assert (await world.deploy(services))["status"] == "succeeded"
    assert (world.migrations, world.killed) == ({"2": 1}, [])


@pytest.mark.parametrize(
    ("new", "options", "status", "after_s"),
    [
        (service(2, "unhealthy"), {}, "rolled_back", 600),
        (service(2, "unhealthy"), {"timeout": 5}, "rolled_back", 600),
        (service(2, "unhealthy"), {"timeout": 1800}, "rolled_back", 1800),
        (service(2, "slow-900"), {"timeout": 1800}, "succeeded", 900),
        (service(2, "slow-900", healthcheck={"test": ["CMD", "true"], "start_period": "20m"}), {}, "succeeded", 900),
    ],
)
async def test_a_new_service_gets_the_time_that_its_file_or_the_timeout_allow(
    clock, world, new, options, status, after_s
):
    await world.deploy(V1)
    began_s = trio.current_time()
    assert (await world.deploy({**V1, "new": new}, **options))["status"] == status
    assert after_s <= trio.current_time() - began_s < after_s + 60


async def test_a_non_atomic_deploy_applies_everything_and_warns_about_removing_a_serving_service(clock, world):
    await world.deploy(V1)
    response = await world.submit({"api": service(2), "front": service(2, "broken", **route())}, atomic=False)
    assert [each.partition(",")[0] for each in response["warnings"] if "--atomic" in each] == ["web was serving"]
    assert world.app("web") is None
    result = await world.wait(response["deploy"])
    assert (result["status"], result["atomic"]) == ("failed", False)
    assert "`hivemind stack rollback shop`" in result["message"]
    status, response = await world.admin.send("POST", "/stacks/shop/revert")
    assert (status, (await world.wait(response["deploy"]))["status"]) == (200, "succeeded")
    assert world.serving() == {"api": {"1"}, "web": {"1"}}


async def test_restarts_are_part_of_the_deploy(clock, world):
    await world.deploy(V1)
    before = set(world.fsm.state.tasks)
    result = await world.deploy(V1, restart=["api"])
    assert {each["name"]: each["change"] for each in result["changes"]} == {"api": "restart", "web": "none"}
    assert [key for key in world.fsm.state.tasks if key not in before] == [
        task.id for task in world.fsm.state.list_app_tasks(world.app("api").name)
    ]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"atomic": True, "stage": "first"}, "stage: expected none with `atomic`"),
        ({"restart": ["wbe"]}, "restart: expected services of the project, got 'wbe'"),
        ({"timeout": -1}, "timeout"),
    ],
)
async def test_bad_options_change_nothing(clock, world, options, message):
    status, error = await world.admin.send("PUT", "/stacks/shop", {"compose": {"services": V1}, **options})
    assert (status, message in error["message"], world.versions()) == (400, True, {})


@pytest.mark.parametrize("is_migrated", [False, True])
async def test_the_next_step_is_a_data_rollback_if_the_old_version_fails_too(clock, world, capsys, is_migrated):
    alone = {"deploy": {"update_config": {"order": "stop-first"}}}
    await world.deploy({"web": service(1, **alone)})
    world.also_broken = {"1"} if is_migrated else set()
    result = await world.deploy({"web": service(2, "broken", **alone)})
    with pytest.raises(DeployUnsuccessful):
        print_result_and_require_success("shop", msgspec.convert(result, StackDeploy))
    assert ("--with-data" in capsys.readouterr().err.split("Next: ")[1]) == is_migrated
