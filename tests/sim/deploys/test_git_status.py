"""Tests when the alert about a git stack's failed run resolves, and that settings neither cause nor hide drift."""

import pytest
import trio

from api.auth import pipeline_run_tokens
from consensus import commands as c
from consensus.log.feature_levels import STACK_INTENT
from consensus.model.alert import AlertKind
from consensus.model.pipeline_run import DEPLOY, Commit
from consensus.queries.security.owner_authorization import find_owner
from tests.api.conftest import Client
from tests.api.git_stacks import URL, get_pipeline, list_runs
from tests.sim.deploys.test_current_deploy import restore
from tests.sim.deploys.test_restore_steps import Restores
from tests.sim.deploys.world import STACK, open_world, service


@pytest.fixture(autouse=True)
def _run_pipelines_anywhere(monkeypatch):
    for module in ("consensus.apply.pipeline_run", "hivemind.orchestrator.scheduled.pipelines"):
        monkeypatch.setattr(f"{module}.docker_nodes", lambda state, namespace: list(state.nodes.values()))


async def begin_run(world, digit, services=None):
    """Push a commit, and play its run's node until it has submitted the deploy of `services`."""
    if get_pipeline(world) is None:
        assert (await world.admin.send("PUT", f"/stacks/{STACK}/source", {"repository_url": URL}))[0] == 200
    else:
        await world.propose(c.TriggerPipeline(get_pipeline(world).name))
    with trio.fail_after(60):
        await world.fsm.watch.wait_until(lambda: list_runs(world)[-1].attempt == 1)
    run = list_runs(world)[-1]
    await world.propose(c.AdvancePipelineRun(run.id, 1, DEPLOY, Commit(digit * 40)))
    if services is not None:
        claims = pipeline_run_tokens.RunClaims(run.id, 1, find_owner(world.fsm.state, "pipeline", run.pipeline))
        headers = {"Authorization": f"Bearer {pipeline_run_tokens.issue(claims, world.api.deps.run_key)}"}
        await world.submit(services, Client(world.api, headers))


async def end_run(world, failure=""):
    await trio.sleep(1)
    await world.propose(c.EndPipelineRun(list_runs(world)[-1].id, 1, failure))


async def push(world, digit, services=None, failure=""):
    await begin_run(world, digit, services)
    await world.wait_idle()
    await end_run(world, failure)


async def change_settings(world):
    await trio.sleep(1)
    world.also_broken.clear()
    change = {"services": {"web": {"variables": {"KEY": str(len(world.history))}}}}
    status, response = await world.admin.send("PATCH", f"/stacks/{STACK}/settings", change)
    assert status == 200, response
    assert (await world.wait(response["deploy"]))["status"] == "succeeded"


async def read_git_status(world):
    """Return the status, the first digits of the running and the undeployed commit, and whether the alert is open."""
    stack = await world.admin.get(f"/stacks/{STACK}")
    run, has_alert = stack["source"]["last_run"], bool(world.fsm.state.list_alerts(AlertKind.PIPELINE_FAILED))
    assert has_alert == (run["status"] == "failed" and not run["deployed_by"])
    lacking = "".join(each["name"][0] for each in stack["unapplied"] if each["kind"] == "commit")
    return stack["summary"]["status"], stack["source"]["commit_hash"][0], lacking, has_alert


@pytest.mark.parametrize("is_late", [False, True])
async def test_settings_repair_a_first_deploy_even_before_its_run_reports(clock, world, is_late):
    world.also_broken.add("1")
    await begin_run(world, "a", {"web": service(1)})
    await world.wait_idle()
    for step in [lambda world: end_run(world, "web fails"), change_settings][:: -1 if is_late else 1]:
        await step(world)
    assert await read_git_status(world) == ("running", "a", "", False)
    await push(world, "b", {"web": service(2)})
    assert (await world.admin.send("POST", f"/stacks/{STACK}/rollback"))[1]["commit_hash"] == "a" * 40


async def test_the_upgrade_ends_the_alert_of_an_earlier_repair(clock):
    async with open_world(level=STACK_INTENT - 1) as world:
        world.also_broken.add("1")
        await push(world, "a", {"web": service(1)}, "web fails")
        await change_settings(world)
        assert world.fsm.state.list_alerts(AlertKind.PIPELINE_FAILED)
        await world.upgrade()
        assert await read_git_status(world) == ("running", "a", "", False)


async def test_a_deploy_that_finishes_after_its_run_ends_the_alert(clock, world):
    await push(world, "a", {"web": service(1)})
    await begin_run(world, "b", {"web": service(2, "slow-100")})
    await end_run(world, "timed out")
    await world.wait_idle()
    assert await read_git_status(world) == ("running", "b", "", False)
    await push(world, "c", {"web": service(3, "broken")}, "web fails")
    assert world.serving() == {"web": {"2"}}


@pytest.mark.parametrize(
    ("digit", "services", "running", "lacking"),
    [
        pytest.param("b", None, "a", "b", id="build"),
        pytest.param("b", {"web": service(2, "broken")}, "a", "b", id="rolled back"),
        pytest.param("b", {"web": service(2)}, "b", "", id="hook after the deploy"),
        pytest.param("a", None, "a", "", id="build of the running commit"),
    ],
)
async def test_settings_and_restores_do_not_end_other_failures(clock, world, digit, services, running, lacking):
    restores = Restores(world)
    await push(world, "a", {"web": service(1)})
    saved = restores.save()
    await push(world, digit, services, "it fails")
    await change_settings(world)
    assert await read_git_status(world) == ("deploy_failed", running, lacking, True)
    assert "`hivemind pipeline trigger shop -n shop`" in (await world.admin.get("/stacks/shop"))["summary"]["message"]
    await restore(restores, saved)
    assert await read_git_status(world) == ("deploy_failed", "a", digit.strip("a"), True)
    assert (await world.admin.send("DELETE", f"/stacks/{STACK}/source"))[0] == 200
    assert not world.fsm.state.list_alerts(AlertKind.PIPELINE_FAILED)


async def test_a_cancelled_run_leaves_its_commit_undeployed(clock, world):
    await push(world, "a", {"web": service(1)})
    await begin_run(world, "b")
    await world.propose(c.CancelPipelineRun(list_runs(world)[-1].id))
    assert await read_git_status(world) == ("unapplied", "a", "b", False)


@pytest.mark.parametrize(
    ("method", "path", "body", "drift"),
    [
        ("POST", "/scale", {"name": "web", "replicas": 3}, [("web", "changed", ["replicas"])]),
        ("POST", f"/stacks/{STACK}/stop", None, [(name, "changed", ["replicas"]) for name in ("api", "web")]),
        # A push keeps a pause, so it is no drift.
        ("POST", "/apps/api/stop", None, []),
        ("DELETE", "/apps/api", None, [("api", "deleted", [])]),
    ],
)
async def test_a_settings_change_neither_causes_nor_clears_drift(clock, world, method, path, body, drift):
    async def list_drift():
        found = (await world.admin.get(f"/stacks/{STACK}"))["source"]["drift"]
        return [(each["name"], each["change"], each["fields"]) for each in found]

    await push(world, "a", {"web": service(1), "api": service(1, deploy={"replicas": 2})})
    await change_settings(world)
    assert await list_drift() == []
    query = "" if path.startswith("/stacks") else f"?namespace={STACK}"
    assert (await world.admin.send(method, path + query, body))[0] == 200
    await world.wait_idle()
    await change_settings(world)
    assert await list_drift() == drift


async def list_drift_fields(world):
    found = (await world.admin.get(f"/stacks/{STACK}"))["source"]["drift"]
    return {each["name"]: each["fields"] for each in found}


async def rotate_secret(world, name):
    path = f"/security/secrets/{name}?namespace={STACK}"
    status, response = await world.admin.send("PUT", path, {"value": f"value-{trio.current_time()}"})
    assert status == 200, response
    await trio.sleep(120)
    assert {each.used_version for each in world.app("web").spec.secrets} == {response["version"]}


async def push_with_database(world):
    await push(world, "a", {"web": service(1)})
    added = {"services": {"pg": {"database": {"engine": "postgres"}}}}
    assert (await world.admin.send("PATCH", f"/stacks/{STACK}/settings", added))[0] == 200
    await world.wait_idle()
    await push(world, "b", {"web": service(2)})


@pytest.mark.parametrize("rolls_back", [False, True])
async def test_a_new_database_password_is_not_reported_as_drift(clock, world, rolls_back):
    await push_with_database(world)
    if rolls_back:
        assert (await world.admin.send("POST", f"/stacks/{STACK}/deploys/2/redeploy"))[0] == 200
        await world.wait_idle()
    for _ in range(2):
        await rotate_secret(world, "pg.password")
        assert await list_drift_fields(world) == {}


async def test_hashes_with_secret_versions_from_before_the_upgrade_are_not_reported_as_drift(clock):
    async with open_world(level=8) as world:
        await push_with_database(world)
        await world.upgrade()
        assert await list_drift_fields(world) == {}
        await change_settings(world)
        await rotate_secret(world, "pg.password")
        assert await list_drift_fields(world) == {}
