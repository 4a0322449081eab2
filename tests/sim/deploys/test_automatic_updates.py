"""Tests deploys and waits while the leader rolls out a new secret version to the apps that use it."""

import pytest
import trio

import api.stacks.settings_change  # noqa: F401 (a later import would keep the patched `prepare_plan`)
from api.deploy_engine import deploying
from hivemind.orchestrator.apps.secret_config_redeploys import SETTLE_S
from tests.api.test_routes_helm import install_release
from tests.sim.deploys.world import STACK, service

EXTERNAL = {"secrets": {"key": {"external": True}}}
PLANNING_S = 1.0
DELAYS_S = [0.0, SETTLE_S - PLANNING_S / 2, SETTLE_S + 1, 30.0]


def project(version):
    return {"db": service(version, "slow-5", secrets=[{"source": "key"}]), "web": service(version)}


async def deploy_and_update_secret(world):
    secret = {"name": "key", "value": "old"}
    assert (await world.admin.send("POST", f"/security/secrets/create?namespace={STACK}", secret))[0] == 201
    assert (await world.deploy(project(1), compose=EXTERNAL))["status"] == "succeeded"
    assert (await world.admin.send("PUT", f"/security/secrets/key?namespace={STACK}", {"value": "new"}))[0] == 200


def slow_down_planning(monkeypatch):
    async def prepare_slowly(*arguments, prepare=deploying.prepare_plan, **options):
        plan = await prepare(*arguments, **options)
        await trio.sleep(PLANNING_S)
        return plan

    monkeypatch.setattr(deploying, "prepare_plan", prepare_slowly)


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("after_s", DELAYS_S)
async def test_a_deploy_succeeds_at_any_time_after_a_secret_update(clock, world, monkeypatch, after_s, version):
    await deploy_and_update_secret(world)
    slow_down_planning(monkeypatch)
    await trio.sleep(after_s)
    assert (await world.deploy(project(version), compose=EXTERNAL))["status"] == "succeeded"
    assert world.serving() == {"db": {str(version)}, "web": {str(version)}}
    assert world.app("db").spec.secrets[0].pinned == 2


@pytest.mark.parametrize("is_chart", [False, True])
@pytest.mark.parametrize("after_s", DELAYS_S)
async def test_unchanged_manifests_apply_at_any_time_after_a_secret_update(
    clock, world, monkeypatch, after_s, is_chart
):
    async def send(method, path, body):
        status, response = await world.admin.send(method, path, body)
        assert status < 300, response

    key = {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "db", "key": "key"}}}
    pod = {"containers": [{"name": "db", "image": "slow-5", "env": [key]}]}
    objects = [{"kind": "Deployment", "metadata": {"name": "db"}, "spec": {"template": {"spec": pod}}}]
    await send("POST", f"/security/secrets/create?namespace={STACK}", {"name": "db.key", "value": "old"})
    if is_chart:
        await install_release(world.admin, values={"objects": objects})
        body = {"chart": "bitnami/nginx", "values": {"objects": objects}}
        request = "PUT", f"/helm/releases/my-release?namespace={STACK}", body
    else:
        request = "POST", "/manifests", {"namespace": STACK, "objects": objects}
        await send(*request)

    await send("PUT", f"/security/secrets/db.key?namespace={STACK}", {"value": "new"})
    slow_down_planning(monkeypatch)
    await trio.sleep(after_s)
    await send(*request)
    await world.wait_idle()
    assert world.app("db").spec.secrets[0].pinned == 2


async def test_an_app_is_reported_as_up_to_date_only_once_it_has_the_new_version(clock, world):
    async def is_changing(name):
        app = await world.admin.get(f"/apps/{name}?namespace={STACK}")
        return app.get("outdated_replicas") or app.get("deployment_id")

    await deploy_and_update_secret(world)
    assert not await is_changing("web")
    with trio.fail_after(60):
        while await is_changing("db"):
            await world.fsm.watch.wait_past_index(world.fsm.watch.index)
    assert world.app("db").spec.secrets[0].pinned == 2
