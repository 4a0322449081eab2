"""Tests a stack's current deploy and migration records across rollbacks, restores and the upgrade from level 6."""

import pytest
import trio
from msgspec.structs import replace

from api.restores.request_identity import make_author_call
from api.restores.saved_deploy_state import skip_migrations
from api.restores.submission import admit_and_commit_restore, make_restore
from consensus.model.restore import Restore
from consensus.queries.deploys.stack_state import find_current_deploy
from tests.sim.deploys.test_restore_steps import SOURCE, Restores
from tests.sim.deploys.world import AFTER_MIGRATION, STACK, open_world, service

pytestmark = pytest.mark.slow
FIRST = {"migrate": "1", "web": "1"}


def make_release(version, migration="migrate-5"):
    return {"migrate": service(version, migration), "web": service(version, **AFTER_MIGRATION)}


async def post(world, path, body=None):
    status, response = await world.admin.send("POST", path, body)
    assert status == 200, response
    return response


async def get_results(world, number):
    return {each["name"]: each["status"] for each in (await world.get(number))["migrations"]}


def get_current(world):
    return find_current_deploy(world.fsm.state, STACK).number


def list_versions(contents):
    return {name: spec.env["VERSION"] for name, spec in contents.apps.items()}


def list_running(world):
    return {task.id for task in world.fsm.state.tasks.values() if task.serving}


async def restore(restores, contents):
    assert await restores.begin(contents) is None
    await restores.wait(lambda: restores.row.status.is_final)
    return restores.row


async def test_a_deploy_records_the_results_of_its_migrations(clock, world):
    await world.deploy(make_release(1))
    await world.submit(make_release(2, "fail-20"))
    await trio.sleep(10)
    await world.submit(make_release(3, "migrate-60"))
    assert [await get_results(world, n) for n in (2, 3)] == [{"migrate": "running"}, {"migrate": "pending"}]
    await trio.sleep(30)
    await post(world, f"/apps/migrate/stop?namespace={STACK}")
    await world.wait(3)
    results = [(await get_results(world, number))["migrate"] for number in (1, 2, 3)]
    assert (results, get_current(world), world.versions()) == (["succeeded", "failed", "unknown"], 1, FIRST)


@pytest.mark.parametrize("way", ["failure", "cancel", "rollback", "early rollback", "rollback --to"])
async def test_every_rollback_restores_the_old_migration_without_running_it(clock, world, way):
    restores = Restores(world)
    await world.deploy(make_release(1))
    await world.submit(make_release(2, "fail-20" if way == "failure" else "migrate-20"))
    await trio.sleep(10) if way in ("cancel", "early rollback") else await world.wait(2)
    if way != "failure":
        path = {"cancel": "deploys/2/cancel", "rollback --to": "deploys/1/redeploy"}.get(way, "revert")
        await post(world, f"/stacks/{STACK}/{path}")
    await world.wait_idle()
    assert (world.versions(), world.serving(), world.killed) == (FIRST, {"web": {"1"}}, [])
    current = get_current(world)
    assert current == (3 if "rollback" in way else 1)

    # The data has been through the newer migration, on which the old one may fail.
    saved = restores.save()
    await world.deploy({"web": service(3)})
    assert (await restore(restores, saved)).status == "succeeded"
    assert (world.versions(), world.serving(), get_current(world)) == (FIRST, {"web": {"1"}}, current)
    assert world.migrations == {"1": 1, "2": 1}
    await post(world, f"/stacks/{STACK}/start")
    await trio.sleep(30)
    assert (world.migrations, world.serving()) == ({"1": 1, "2": 1}, {"web": {"1"}})


@pytest.mark.parametrize("is_first_migration", [False, True])
async def test_a_backup_omits_a_failed_migration_that_was_not_rolled_back(clock, world, is_first_migration):
    restores = Restores(world)
    await world.deploy({"web": service(1)} if is_first_migration else make_release(1))
    expected = world.versions()
    assert (await world.deploy(make_release(2, "fail-5"), atomic=False))["status"] == "failed"
    await world.wait_idle()
    saved = restores.save()
    assert (list_versions(saved), world.versions()["migrate"]) == (expected, "2")
    assert (await restore(restores, saved)).status == "succeeded"
    assert (world.versions(), world.serving(), world.migrations["2"]) == (expected, {"web": {"1"}}, 1)


async def test_a_partial_deploy_is_saved_as_the_current_one_with_its_manual_changes(clock, world):
    restores = Restores(world)
    await world.deploy(make_release(1) | {"mail": service(1)})
    hotfix = {"name": "mail", "image": "good", "env": {"VERSION": "fix"}, "labels": world.app("mail").spec.labels}
    assert (await world.admin.send("PUT", f"/apps/mail?namespace={STACK}", hotfix))[0] == 200
    await world.wait_idle()
    await world.submit(make_release(2, "migrate-100") | {"mail": service(2), "new": service(2)})
    await trio.sleep(40)
    await post(world, f"/scale?namespace={STACK}", {"name": "web", "replicas": 2})
    saved = restores.save()
    assert world.versions()["mail"] == "2"
    assert (list_versions(saved), saved.apps["web"].replicas, saved.deploy.number) == (FIRST | {"mail": "fix"}, 2, 1)
    row = await restore(restores, saved)
    assert "the data is from the middle of the migration migrate, which did not finish" in row.warnings


async def test_a_deploy_that_is_not_atomic_waits_for_a_migration_too(clock, world):
    await world.deploy(make_release(1))
    await world.submit(make_release(2, "migrate-60"))
    await trio.sleep(10)
    assert (await world.deploy(make_release(3), atomic=False))["status"] == "succeeded"
    assert (world.migrations, world.killed, world.serving()) == ({"1": 1, "2": 1, "3": 1}, [], {"web": {"3"}})


async def test_a_rejected_migration_in_an_old_recovery_point_can_be_skipped(clock):
    async with open_world(level=6) as world:
        restores = Restores(world)
        await world.deploy(make_release(1))
        await world.deploy(make_release(2, "fail-5"))
        saved = restores.save()
        assert (list_versions(saved), saved.deploy) == ({"migrate": "2", "web": "1"}, None)
        await world.upgrade()
        source = replace(SOURCE, point="point-1", at_s=world.wall_s())
        assert await restores.begin(saved, source=source) is None
        await restores.reach("failed")
        message = (await world.admin.get(f"/stacks/{STACK}/restores/1"))["message"]
        assert "`hivemind backup restore shop --point point-1 --skip-migrations`" in message
        assert "`hivemind stack start shop` runs the migration again" in message
        call = make_author_call(restores.services, Restore(stack=STACK, source=source, author=restores.row.author))
        row = make_restore(call, kind="restore", source=source, contents=saved, volumes=())
        await admit_and_commit_restore(call, skip_migrations(row, saved))
        await restores.reach("succeeded")
        assert (world.serving(), world.migrations["2"], get_current(world)) == ({"web": {"1"}}, 2, 1)


@pytest.mark.parametrize("is_manual", [False, True])
async def test_the_upgrade_finishes_an_old_rollback_without_a_restart(clock, is_manual):
    async with open_world(level=6) as world:
        await world.deploy(make_release(1))
        await world.deploy(make_release(2, "migrate-5" if is_manual else "fail-5"))
        if is_manual:
            await world.wait((await post(world, f"/stacks/{STACK}/revert"))["deploy"])
        running = list_running(world)
        assert world.versions() == {"migrate": "2", "web": "1"}
        await world.upgrade()
        await trio.sleep(60)
        assert (world.versions(), list_running(world), world.migrations) == (FIRST, running, {"1": 1, "2": 1})
        assert (get_current(world), list_versions(Restores(world).save())) == (3 if is_manual else 1, FIRST)


@pytest.mark.parametrize(("migration", "version"), [("migrate-200", 2), ("fail-200", 1)])
async def test_a_deploy_continues_through_the_upgrade(clock, migration, version):
    async with open_world(level=6) as world:
        await world.deploy(make_release(1))
        await world.submit(make_release(2, migration))
        await trio.sleep(10)
        running = list_running(world)
        await world.upgrade()
        assert (await get_results(world, 2), list_running(world)) == ({"migrate": "running"}, running)
        assert (get_current(world), list_versions(Restores(world).save())) == (1, FIRST)
        await world.wait(2)
        assert (world.versions(), get_current(world)) == (dict.fromkeys(FIRST, str(version)), version)
        assert (world.migrations, world.killed) == ({"1": 1, "2": 1}, [])


async def test_the_current_deploy_is_never_pruned(clock, world):
    restores = Restores(world)
    await world.deploy({"web": service(1)})
    saved = restores.save()
    await world.deploy({"web": service(2)})
    await restore(restores, saved)
    for version in range(3, 14):
        await world.submit({"web": service(version, "slow-100")})
    assert (get_current(world), [row.number for row in world.history]) == (1, list(range(1, 14)))
