"""Tests deploys that are interrupted by another deploy, a manual change or a permission change."""

import pytest
import trio

from consensus.model.user import Role
from tests.sim.deploys.world import AFTER_MIGRATION, open_world, route, service

V1 = {"api": service(1), "web": service(1, **route())}
RENAME = {"api": service(2), "front": service(2, "slow-100", **route())}


async def test_an_older_deploy_does_not_undo_a_newer_one(clock, world):
    await world.deploy({"web": service(1), "cron": service(1)})
    await world.submit({"web": service(1), "worker": service(2, "slow-100")})
    await trio.sleep(5)
    newer = await world.deploy({"web": service(3), "worker": service(2, "slow-100"), "mail": service(3)})
    older = await world.get(2)
    assert (older["status"], older["superseded_by"], newer["status"]) == ("superseded", 3, "succeeded")
    assert world.serving() == {"web": {"3"}, "worker": {"2"}, "mail": {"3"}}


@pytest.mark.parametrize("atomic", [True, False])
async def test_a_newer_deploy_aborts_slow_rollouts_and_inherits_the_rollback_target(clock, world, atomic):
    await world.deploy(V1)
    await world.submit({"api": service(2), "web": service(2, "slow-500", **route())}, atomic=atomic)
    await trio.sleep(30)
    assert world.serving()["api"] == {"2"}
    newer = {"api": service(3), "web": service(3, "broken", **route())}
    assert (await world.submit(newer, dry_run=True))["deploy"] is None
    began_s = trio.current_time()
    assert (await world.deploy(newer))["status"] == "rolled_back"
    assert trio.current_time() - began_s < 100
    assert world.serving() == {"api": {"1"}, "web": {"1"}}


async def test_a_newer_deploy_waits_for_a_running_migration_and_keeps_its_secret_from_the_old_code(clock, world):
    def submit(version, migration):
        web = service(version, secrets=[{"source": "key"}], **AFTER_MIGRATION)
        secrets = {"key": {"content": "new" if version == 3 else "old"}}
        return world.submit({"migrate": service(version, migration), "web": web}, compose={"secrets": secrets})

    await world.wait((await submit(1, "migrate-5"))["deploy"])
    await submit(2, "migrate-300")
    await trio.sleep(20)
    await submit(3, "migrate-5")
    await trio.sleep(100)
    waiting = await world.get(3)
    assert waiting["status"] == "queued"
    assert waiting["message"].startswith("waiting for the migration migrate")
    assert "`hivemind" not in waiting["message"]
    assert (world.app("web").rollout, world.app("web").spec.secrets[0].pinned) == ("", 1)
    assert (await world.wait(3))["status"] == "succeeded"
    assert (world.migrations, world.killed) == ({"1": 1, "2": 1, "3": 1}, [])
    assert (world.serving(), world.app("web").spec.secrets[0].pinned) == ({"web": {"3"}}, 2)


async def test_stopping_a_migration_that_hangs_lets_the_queued_deploy_run_its_own(clock, world):
    def make(version, migration):
        return {"migrate": service(version, migration), "web": service(version, **AFTER_MIGRATION)}

    await world.deploy(make(1, "migrate-5"))
    await world.submit(make(2, "migrate-99999"))
    await trio.sleep(20)
    await world.submit(make(3, "migrate-5"))
    assert (await world.admin.send("POST", "/apps/migrate/stop?namespace=shop"))[0] == 200
    assert (await world.wait(3))["status"] == "succeeded"
    assert (world.migrations["3"], world.serving()) == (1, {"web": {"3"}})


async def test_a_users_own_rollout_is_not_aborted(clock, world):
    await world.deploy(V1)
    spec = {"name": "api", "image": "slow-100", "env": {"VERSION": "manual"}, "labels": world.app("api").spec.labels}
    assert (await world.admin.send("PUT", "/apps/api?namespace=shop", spec))[0] == 200
    body = {"compose": {"services": {**V1, "api": service(2)}}, "atomic": True}
    status, error = await world.admin.send("PUT", "/stacks/shop", body)
    assert (status, "wait for it or roll it back" in error["message"]) == (409, True)


async def test_cancelling_rolls_back_once(clock, world):
    await world.deploy(V1)
    await world.submit(RENAME)
    await trio.sleep(30)
    viewer = await world.add_user("vic", Role.VIEWER)
    assert (await viewer.send("POST", "/stacks/shop/deploys/2/cancel"))[0] == 403
    assert (await world.admin.send("POST", "/stacks/shop/deploys/2/cancel"))[1]["status"] == "rolling_back"
    result = await world.wait(2)
    assert (result["status"], result["message"]) == ("rolled_back", "cancelled by ada")
    assert world.serving() == {"api": {"1"}, "web": {"1"}}
    assert (await world.admin.send("POST", "/stacks/shop/deploys/2/cancel"))[0] == 409
    assert [(await world.admin.send("GET", f"/stacks/shop/deploys/{each}"))[0] for each in ("9", "x", "²")] == [
        404,
        400,
        400,
    ]


async def test_cancelling_needs_the_permissions_for_the_rollback(clock, world):
    await world.deploy({"api": service(1, privileged=True), "web": service(1)})
    await world.submit({"api": service(2), "web": service(2, "slow-100")})
    await trio.sleep(30)
    operator = await world.add_user("olga", Role.OPERATOR)
    assert (await operator.send("POST", "/stacks/shop/deploys/2/cancel"))[0] == 403
    assert (await world.wait(2))["status"] == "succeeded"


async def test_manual_changes_survive_the_rollback(clock, world):
    await world.deploy({**V1, "mail": service(1), "cron": service(1)})
    await world.submit(
        {name: service(2) for name in ("api", "mail", "cron")} | {"front": service(2, "unhealthy", **route())}
    )
    await trio.sleep(30)
    spec = {"name": "mail", "image": "good", "env": {"VERSION": "manual"}, "labels": world.app("mail").spec.labels}
    for method, path, body in (
        ("POST", "/scale", {"name": "api", "replicas": 3}),
        ("PUT", "/apps/mail", spec),
        ("DELETE", "/apps/cron", None),
    ):
        assert (await world.admin.send(method, f"{path}?namespace=shop", body))[0] == 200
    result = await world.wait(2)
    assert result["status"] == "rolled_back"
    assert (world.versions(), world.app("api").spec.replicas) == ({"api": "1", "web": "1", "mail": "manual"}, 3)
    assert [each.partition(" manually")[0] for each in result["warnings"]] == [
        "api was scaled or stopped",
        "mail was changed",
        "cron was deleted",
    ]


@pytest.mark.parametrize(("method", "path"), [("DELETE", "/apps/front"), ("POST", "/apps/front/stop")])
async def test_the_old_service_stays_if_its_successor_is_removed(clock, world, method, path):
    await world.deploy(V1)
    await world.submit(RENAME)
    await trio.sleep(30)
    assert (await world.admin.send(method, f"{path}?namespace=shop"))[0] == 200
    assert (await world.wait(2))["status"] == "rolled_back"
    assert world.versions() == {"api": "1", "web": "1"}


@pytest.mark.parametrize("change", [("DELETE", "/users/olga"), ("PUT", "/users/olga/role", {"role": "viewer"})])
async def test_the_last_deploy_stage_rechecks_permissions_but_its_rollback_does_not(clock, world, change):
    operator = await world.add_user("olga", Role.OPERATOR)
    await world.deploy(V1, operator)
    await world.submit(RENAME, operator)
    assert (await world.admin.send(*change))[0] == 200
    result = await world.wait(2)
    assert (result["status"], result["message"].partition(":")[0]) == ("rolled_back", "its last stage was refused")
    assert world.serving() == {"api": {"1"}, "web": {"1"}}


async def test_a_new_leader_finishes_the_deploy(clock, world):
    await world.deploy(V1)
    await world.submit(RENAME)
    for _ in range(40):
        await trio.sleep(3)
        world.raft.new_term()
    assert (await world.wait(2))["status"] == "succeeded"
    assert world.versions() == {"api": "2", "front": "2"}


async def test_a_released_client_finishes_its_own_deploy(clock, world):
    await world.deploy(V1)
    await world.submit(RENAME, atomic=False, stage="first")
    await trio.sleep(200)
    assert (await world.get(2))["message"] == "waiting for its client to send the last stage"
    assert (await world.submit(RENAME, atomic=False, stage="last"))["deploy"] == 2
    assert (await world.wait(2))["status"] == "succeeded"
    assert world.versions() == {"api": "2", "front": "2"}


@pytest.mark.parametrize("newer", [{"atomic": True}, {"atomic": False}, {"atomic": False, "stage": "first"}])
async def test_a_released_client_cannot_finish_or_revert_over_a_newer_deploy(clock, world, newer):
    await world.deploy(V1)
    first = await world.submit(RENAME, atomic=False, stage="first")
    await trio.sleep(200)
    await world.submit({**RENAME, "api": service(3)}, **newer)
    await trio.sleep(60)
    status, error = await world.admin.send("PUT", "/stacks/shop", {"compose": {"services": RENAME}, "stage": "last"})
    assert (status, "superseded" in error["message"]) == (409, True)
    revert = {"checkpoint": first["checkpoint"], "failed": []}
    assert (await world.admin.send("POST", "/stacks/shop/revert", revert))[0] == 409
    assert world.versions()["api"] == "3"


@pytest.mark.parametrize(
    ("ending", "versions"), [("last", {"api": "2", "front": "2"}), ("revert", {"api": "1", "web": "1"})]
)
async def test_a_deploy_from_before_the_upgrade_ends_after_it(clock, ending, versions):
    async with open_world(level=5) as world:
        await world.submit(V1, atomic=False)
        await trio.sleep(30)
        status, error = await world.admin.send("PUT", "/stacks/shop", {"compose": {"services": V1}, "atomic": True})
        assert (status, "feature level 6" in error["message"]) == (409, True)
        first = await world.submit(RENAME, atomic=False, stage="first")
        await world.upgrade()
        await trio.sleep(200)
        if ending == "last":
            await world.submit(RENAME, atomic=False, stage="last")
        else:
            revert = {"checkpoint": first["checkpoint"], "failed": ["front"]}
            assert (await world.admin.send("POST", "/stacks/shop/revert", revert))[0] == 200
        assert (await world.wait(1))["status"] == "succeeded"
        assert world.versions() == versions
