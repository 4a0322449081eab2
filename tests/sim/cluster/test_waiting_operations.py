"""Tests that conflicting stack operations queue, and that the CLI reports what they wait for."""

import re
import shlex
import time
from pathlib import Path

import pytest
import trio
import yaml

from api.restores import stack_replacement
from consensus.model.restore import RestoreStatus
from consensus.model.stack_deploy import StackDeployStatus
from consensus.queries.backups.restores import find_newest_restore
from consensus.queries.deploys.stack_deploys import find_newest_deploy
from hivemind.orchestrator.stacks import queued_operations
from hivemind.stack_drivers import restores
from tests.sim.cluster.test_restores import SERVICE, open_shop, slow_down_fetches  # noqa: F401
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
AWAITED = "the migration migrate (`hivemind stop migrate -n shop` ends it)"


def edit(shop, change):
    path = shop.home / "compose.yaml"
    compose = yaml.safe_load(path.read_text())
    change(compose["services"])
    path.write_text(yaml.safe_dump(compose))
    return path


def add_hung_migration(services):
    services["migrate"] = SERVICE | {"command": ["sleep", "99999"], "depends_on": ["db"]}
    services["web"]["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}


def read_secret(process):
    folders = (Path(each.source) for each in process.spec.mounts if each.target == "/run/secrets")
    return "".join((each / "password").read_text() for each in folders)


def wait_for_deploy(shop):
    wait_until(lambda: find_newest_deploy(shop.state, "shop").status.is_final, 300, "the deploy", poll_s=0.5)
    return find_newest_deploy(shop.state, "shop")


def test_a_hung_migration_is_reported_raises_an_alert_and_can_be_interrupted(open_shop, monkeypatch):  # noqa: F811
    monkeypatch.setattr(queued_operations, "LONG_WAIT_S", 30.0)
    shop = open_shop()
    shop.release("old")
    shop.back_up()
    shop.run("stack", "deploy", "-f", edit(shop, add_hung_migration), "shop", "--detach", "--atomic")
    time.sleep(5)
    shop.starts.clear()
    shop.run("app", "update", "db", "-n", "shop", "--env", "A=1", "--detach")
    shop.restore("--detach")
    time.sleep(65)

    assert shop.starts == []
    assert shop.read("backup", "restores", "shop")[0]["message"] == f"waiting for {AWAITED}"
    for output in (shop.run("status"), shop.run("stack", "info", "shop")):
        assert f"restore 1 of stack shop is waiting for {AWAITED}" in " ".join(output.split())
        assert f"the update of db is waiting for {AWAITED}" in " ".join(output.split())
    [alert] = [each for each in shop.read("alert", "ls") if each["kind"] == "operation-waits"]

    shop.run(*shlex.split(re.search("`hivemind (.*?)`", alert["message"])[1]))
    restore = shop.wait_restored()
    assert restore.status is RestoreStatus.SUCCEEDED, restore.message
    shop.check("old")
    assert not [each for each in shop.read("alert", "ls") if each["kind"] == "operation-waits"]


@pytest.mark.parametrize("options", [["--atomic"], []])
def test_a_deploy_during_a_restore_runs_completely_on_the_restored_stack(open_shop, monkeypatch, options):  # noqa: F811
    """The deploy changes only `web`, but the restore has meanwhile taken the spec and the secret of `db` back."""
    shop = open_shop()
    shop.release("old", extra={})
    shop.back_up()
    shop.release("new")
    slow_down_fetches(monkeypatch, 10)
    shop.restore("--detach")
    path = edit(shop, lambda services: services["web"].update(environment={"VERSION": "new", "A": "1"}))
    shop.run("stack", "deploy", "-f", path, "shop", "--detach", *options)
    assert find_newest_deploy(shop.state, "shop").status is StackDeployStatus.QUEUED

    assert wait_for_deploy(shop).status is StackDeployStatus.SUCCEEDED
    assert find_newest_restore(shop.state, "shop").status is RestoreStatus.SUCCEEDED
    running = [each for each in shop.cluster.list_running() if "VERSION" in each.env]
    found = sorted((each.env["VERSION"], each.env.get("A", ""), read_secret(each)) for each in running)
    assert found == [("new", "", "new"), ("new", "1", "")]
    assert {(folder / "version").read_text() for each in running for folder in each.volumes.values()} == {"old"}
    assert "A: '1'" in shop.run("stack", "export", "shop")


def test_a_volume_undo_waits_for_a_restore_and_a_cancelled_restore_says_what_it_stopped(open_shop, monkeypatch):  # noqa: F811
    shop = open_shop()
    shop.release("old")
    shop.back_up()
    shop.restore()
    slow_down_fetches(monkeypatch, 5)
    shop.restore("--detach")
    output = " ".join(shop.run("volume", "undo", "rows", "-n", "shop", "--yes").split())
    assert "the undo of volume rows is waiting for restore 2 of stack shop" in output
    assert shop.wait_restored().status is RestoreStatus.SUCCEEDED

    async def delay_swap(*_):
        await trio.sleep(5)

    monkeypatch.setattr(restores, "commit_swap", delay_swap)
    shop.restore("--detach")
    wait_until(lambda: find_newest_restore(shop.state, "shop").has_stopped, 60, "the stop", poll_s=0.1)
    assert "the services were stopped" in " ".join(shop.run("backup", "undo", "shop").split())


def test_a_restore_plans_again_if_a_service_is_deleted_during_its_last_check(open_shop, monkeypatch):  # noqa: F811
    """The race: the plan deletes `extra`, and a rollback or a user deletes it before the plan is rehearsed."""
    shop = open_shop()
    shop.release("old")
    shop.back_up()
    shop.release("new", extra={})
    slow_down_fetches(monkeypatch, 3)
    shop.restore("--detach")
    rehearse, planned = stack_replacement.dry_run_atomically, []

    async def rehearse_late(*arguments, **options):
        planned.append(True)
        await trio.sleep(5)
        return await rehearse(*arguments, **options)

    monkeypatch.setattr(stack_replacement, "dry_run_atomically", rehearse_late)
    wait_until(lambda: planned, 60, "the plan", poll_s=0.1)
    shop.run("app", "delete", "extra", "-n", "shop")
    restore = shop.wait_restored()
    assert restore.status is RestoreStatus.SUCCEEDED, restore.message
