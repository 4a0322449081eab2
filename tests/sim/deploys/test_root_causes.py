"""Tests that the API reports the root cause of a failed deploy once, with its consequences."""

import pytest
import trio

from consensus.commands import ReportDomains
from consensus.model.domain_health import DomainReport, Trouble
from consensus.queries.root_causes import drop_repeated_crash_output
from tests.api.conftest import Client
from tests.sim.deploys.world import AFTER_MIGRATION, route, service


def make_stack(version: int, migration: str, workers: int = 1) -> dict[str, object]:
    waiting = {f"job{i}": service(version, **AFTER_MIGRATION) for i in range(workers)}
    return {**waiting, "migrate": service(version, migration), "web": service(version, **AFTER_MIGRATION, **route())}


@pytest.mark.parametrize("workers", [1, 7])
@pytest.mark.parametrize("is_first", [True, False])
async def test_services_that_wait_for_a_failed_migration_are_blocked(clock, world, workers, is_first):
    if not is_first:
        await world.deploy(make_stack(1, "migrate-5", workers))
    result = await world.deploy(make_stack(2, "fail-5", workers))
    await trio.sleep(30)
    stack, alerts = await world.admin.get("/stacks/shop"), (await world.admin.get("/alerts"))["alerts"]
    cause = stack["cause"]
    assert cause == (await world.get(result["number"]))["cause"]
    assert (cause["service"], cause["stage"]) == ("migrate", "migration")
    assert (cause["message"], cause["details"]) == ("the migration migrate failed: exited with code 3", "")
    assert cause["logs"] == "last words of migrate\n"
    assert (cause["blocked"], cause["also_failed"]) == ([*(f"job{i}" for i in range(workers)), "web"], [])
    assert cause["site"] == ("down" if is_first else "serving")
    assert stack["summary"]["headline"] == ("Deploy 1 failed." if is_first else "Deploy 2 failed and was rolled back.")
    assert stack["summary"]["reason"] == cause["message"]
    assert alerts
    assert cause["alerts"] == sorted(each["id"] for each in alerts)
    assert {each["cause"]["entry"] for each in alerts} == {cause["entry"]}


@pytest.mark.parametrize(
    ("image", "stage", "kind"), [("broken", "start", "edit_variables"), ("unhealthy", "health_check", "edit_service")]
)
async def test_a_later_success_resolves_the_cause(clock, world, image, stage, kind):
    await world.deploy({"web": service(1, **route())})
    cause = (await world.deploy({"web": service(2, image, **route())}))["cause"]
    assert (cause["stage"], cause["next_step"]["kind"]) == (stage, kind)
    assert cause["outcome"] == "Rolled back to the previous deploy. The site is serving."
    assert (await world.deploy({"web": service(3, **route())}))["cause"] is None
    stack, old = await world.admin.get("/stacks/shop"), (await world.get(2))["cause"]
    assert (stack["cause"], stack["summary"]["headline"]) == (None, "Deploy 3 is running.")
    assert (old["message"], old["site"], old["alerts"]) == (cause["message"], None, [])


async def report_failing_requests(world) -> None:
    (node,) = world.fsm.state.nodes
    trouble = Trouble(node_id=node, app=world.app("web").name, path="/", reason="status 500", is_lasting=True)
    await world.api.propose(ReportDomains(node, (DomainReport("shop.example.com", False, (trouble,)),)))
    await trio.sleep(20)


@pytest.mark.parametrize("is_later", [False, True])
async def test_failing_requests_after_a_rollback_are_reported(clock, world, is_later):
    await world.deploy({"web": service(1, **route())})
    await world.deploy({"web": service(2, "broken", **route())})
    await trio.sleep(600 * is_later)
    await report_failing_requests(world)
    stack = await world.admin.get("/stacks/shop")
    if is_later:
        assert (stack["cause"], stack["summary"]["headline"]) == (None, "Requests to the site are failing or slow.")
        assert "why requests fail" in stack["next_steps"][0]["text"]
    else:
        assert stack["cause"]["outcome"].endswith("At the last check, requests to the site were failing or slow.")


async def test_after_a_cancelled_rollback_the_next_step_is_the_same_rollback(clock, world):
    await world.deploy({"web": service(1, "slow-20", **route())})
    await world.deploy({"web": service(2, **route())})
    await world.admin.send("POST", "/stacks/shop/deploys/1/redeploy")
    await trio.sleep(5)
    await world.admin.send("POST", "/stacks/shop/deploys/3/cancel")
    result = await world.wait(3)
    (step,) = result["next_steps"]
    assert (step["action"], step["command"]) == ("roll_back", ["rollback", "shop", "--stack", "--to", "1"])
    assert result["cause"]["next_step"]["summary"] == "Roll back again when you are ready."


async def test_the_root_url_of_the_site_is_listed_first(clock, world):
    api = {"x-hivemind": {"routes": [{"domain": "shop.example.com", "path": "/api", "port": 80, "tls": "off"}]}}
    await world.deploy({"api": service(1, **api), "web": service(1, **route())})
    assert ["/api" in url for url in (await world.admin.get("/stacks/shop"))["urls"]] == [False, True]


async def add_reader(world, name: str, *resources: str) -> Client:
    role = {"name": name, "permissions": [{"verb": "read", "resource": each} for each in resources]}
    user = {"username": name, "password": f"{name}-password", "role": name}
    for path, body in (("/roles", role), ("/users", user)):
        status, response = await world.admin.send("POST", path, body)
        assert status == 201, response
    return Client(world.api, await world.api.login(name))


async def test_the_logs_of_the_root_cause_require_the_log_permission(clock, world):
    await world.deploy({"web": service(1, "broken")})
    reader, allowed = await add_reader(world, "reader", "apps"), await add_reader(world, "allowed", "apps", "logs")
    for path in ("/stacks/shop", "/stacks/shop/deploys/1"):
        assert (await allowed.get(path))["cause"]["logs"] == "last words of web\n"
        response = await reader.get(path)
        assert (response["cause"]["logs"], "last words" in str(response)) == (None, False)


async def test_the_next_steps_name_variables_only_to_those_who_may_read_them(clock, world):
    await world.deploy({"web": service(1, **route())})
    world.also_broken.add("many")
    change = {"services": {"web": {"variables": {"VERSION": {"value": "many"}}}}}
    _, response = await world.admin.send("PATCH", "/stacks/shop/settings", change)
    await world.wait(response["deploy"])
    reader = await add_reader(world, "reader", "apps")
    (own,), (other,) = [(await each.get("/stacks/shop"))["next_steps"] for each in (world.admin, reader)]
    assert (own["person"], own["template"][-3:]) == ("supply_value", ["--service", "web", "VERSION=VALUE"])
    assert "VERSION" not in str(other)


@pytest.mark.parametrize("is_secret", [False, True])
async def test_a_failed_change_of_a_variable_is_reported_as_discarded(clock, world, is_secret):
    await world.deploy({"web": service(1, **route())})
    world.also_broken.add("many")
    change = {"VERSION": {"value": "many"}, "WORKERS": {"value": "a long enough value", "secret": is_secret}}
    _, response = await world.admin.send("PATCH", "/stacks/shop/settings", {"services": {"web": {"variables": change}}})
    cause = (await world.wait(response["deploy"]))["cause"]
    assert cause["outcome"].endswith("The change of VERSION of web, WORKERS of web was discarded.")
    assert cause["next_step"]["text"] == "correct the variable's value, then set it again"
    settings = str(await world.admin.get("/stacks/shop/settings"))
    assert ("WORKERS" in settings, "many" in settings) == (False, False)


async def test_a_failed_rollback_keeps_the_first_failure_as_the_cause(clock, world):
    more = {"deploy": {"update_config": {"order": "stop-first"}}, **route()}
    await world.deploy({"web": service(1, **more)})
    world.also_broken.add("1")
    cause = (await world.deploy({"web": service(2, "broken", **more)}))["cause"]
    assert (cause["message"], cause["site"]) == ("web failed to start: exited with code 1", "down")
    assert "the previous version does not start either" in cause["details"]
    assert "`hivemind" not in cause["details"] + cause["next_step"]["summary"]
    assert "`hivemind rollback shop --stack --to 1`" in cause["next_step"]["text"]


@pytest.mark.parametrize(
    ("log", "kept"),
    [
        ("", ""),
        ("boom|boom|boom", "boom"),
        ("first start|trace|boom|trace|boom", "first start|trace|boom"),
        ("b|boom|a|b|boom", "a|b|boom"),
        ("a|^|^|a|^|^", "a|^|^"),
        ("10:00:01 [7] boom|10:00:03 [8] boom", "10:00:03 [8] boom"),
        ("row 1|row 2|retry|other|retry", "row 1|row 2|retry|other|retry"),
    ],
)
def test_the_output_of_a_crash_loop_is_shown_once(log, kept):
    assert drop_repeated_crash_output(log.split("|")) == kept.split("|")
