"""Tests that no restore, undo or rollback stops a serving replica until its replacement has a node, images and data."""

import time

import pytest
import yaml

from consensus.model.restore import RestoreStatus
from consensus.queries.backups.restores import find_newest_restore
from runtime.engine.errors import ImageNotFound
from tests.sim.cluster.test_restores import SERVICE, open_shop, slow_down_fetches  # noqa: F401
from tests.support.simulated.engine import SimulatedEngine
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def release_twice(shop, **more):
    shop.release("old", **more)
    shop.back_up()
    shop.release("new", **more)
    return shop


def find_home(shop, volume="rows"):
    return next(each.node_id for key, each in shop.state.volumes.items() if key.endswith(volume))


def wait_for_restore(shop, condition):
    wait_until(lambda: condition(find_newest_restore(shop.state, "shop")), 60, "the restore", poll_s=0.02)


def test_a_restore_and_its_undo_wait_for_the_only_node(open_shop):  # noqa: F811
    shop = release_twice(open_shop())
    node = find_home(shop)
    shop.run("node", "maintenance", node)
    assert f"hivemind node activate {node}" in shop.restore("--dry-run")
    assert "nothing was changed" in shop.restore(fails=True)
    assert shop.starts == []

    shop.restore("--detach")
    time.sleep(20)
    assert "could not start again" in shop.read("backup", "restores", "shop")[0]["message"]
    shop.run("node", "activate", node)
    assert shop.wait_restored().status is RestoreStatus.SUCCEEDED
    shop.check("old")

    shop.starts.clear()
    shop.run("node", "drain", node)
    for undo in ("backup", "undo", "shop"), ("volume", "undo", "rows", "-n", "shop", "--yes"):
        assert f"hivemind node activate {node}" in shop.run(*undo, fails=True)
    assert shop.starts == []
    shop.check("old")
    check_dry_runs_of_renames(shop, node)


def check_dry_runs_of_renames(shop, drained):
    """A renamed writer stops first. Any other service does so only in a deploy that is not atomic."""
    file = shop.home / "compose.yaml"
    compose = yaml.safe_load(file.read_text())
    web = compose["services"].pop("web")
    for front, is_refused in (web, True), (web | {"volumes": []}, False):
        compose["services"]["front"] = front
        file.write_text(yaml.safe_dump(compose))
        predicted = shop.run("stack", "diff", "-f", file, "shop", "--prune", fails=is_refused)
        refused = shop.run("stack", "deploy", "-f", file, "shop", "--prune", "--detach", fails=True)
        for output in predicted, refused:
            assert f"web would stop, and front could not start: node {drained}" in output
    shop.check("old")


def test_a_restore_finishes_on_a_node_that_is_drained_after_the_stop(open_shop):  # noqa: F811
    shop = release_twice(open_shop(), db={"command": ["sh", "-c", "trap '' TERM; serve"], "stop_grace_period": "5s"})
    shop.restore("--detach")
    wait_for_restore(shop, lambda row: row.status is RestoreStatus.STOPPING)
    shop.run("node", "drain", find_home(shop))
    assert not find_newest_restore(shop.state, "shop").is_swapped
    assert shop.wait_restored().status is RestoreStatus.SUCCEEDED
    count = len(shop.starts)
    time.sleep(30)
    assert len(shop.starts) == count
    shop.check("old")


def test_a_download_moves_away_from_a_drained_node(open_shop, monkeypatch):  # noqa: F811
    shop = release_twice(open_shop(3))
    node = find_home(shop)
    slow_down_fetches(monkeypatch, 10)
    shop.restore("--detach")
    wait_for_restore(shop, lambda row: all(each.engine_name for each in row.volumes))
    shop.run("node", "drain", node)
    row = shop.wait_restored()
    assert row.status is RestoreStatus.SUCCEEDED, row.message
    assert node not in {each.node_id for each in row.volumes}
    shop.check("old")
    shop.wait_for_leftover_removal()


def test_a_restore_gets_its_images_before_it_stops_anything(open_shop, monkeypatch):  # noqa: F811
    shop = open_shop()
    shop.release("old", web={"image": "web:1", "pull_policy": "missing"})
    shop.back_up()
    shop.release("new")
    ensure_image = SimulatedEngine.ensure_image

    async def drop_image(engine, image, **options):
        if "web" in image:
            raise ImageNotFound(f"{image}: manifest unknown")
        return await ensure_image(engine, image, **options)

    async def lack_image(engine, image, **options):
        return "web" not in image

    monkeypatch.setattr(SimulatedEngine, "ensure_image", drop_image)
    monkeypatch.setattr(SimulatedEngine, "in_registry", lack_image)
    assert "nor in its registry" in shop.restore("--dry-run")
    output = shop.restore(fails=True)
    assert "manifest unknown" in output
    assert "nothing was changed" in output
    assert shop.starts == []
    shop.check("new")
    shop.wait_for_leftover_removal()


@pytest.mark.parametrize("options", [(), ("--strategy", "simple")], ids=["rolling", "simple"])
def test_a_stop_first_update_keeps_the_replica_that_no_node_could_replace(open_shop, options):  # noqa: F811
    shop = open_shop()
    deploy = {"update_config": {"order": "stop-first"}, "placement": {"max_replicas_per_node": 1}}
    shop.release("old", web={"deploy": deploy, "volumes": []})
    node = find_home(shop)
    shop.run("node", "maintenance", node)
    shop.run("app", "update", "web", "-n", "shop", "--env", "NOTE=1", "--detach", *options)
    time.sleep(30)
    shop.check("old")
    assert shop.starts == []
    shop.run("node", "activate", node)
    wait_until(lambda: shop.starts and not shop.state.changing_apps, 60, "the update")
    assert shop.state.apps["shop/web"].spec.env["NOTE"] == "1"


@pytest.mark.soak
def test_a_replica_is_restored_while_its_update_waits_for_a_dependency_migration(open_shop):  # noqa: F811
    shop = open_shop(3)
    shop.release("old", front={"depends_on": ["web"]})
    file = shop.home / "compose.yaml"
    compose = yaml.safe_load(file.read_text())
    services = compose["services"]
    services["migrate"] = SERVICE | {"command": ["sleep", "600"]}
    services["web"]["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
    for name in "web", "front":
        services[name]["environment"] = {"VERSION": "new"}
    file.write_text(yaml.safe_dump(compose))
    (lost,) = shop.state.list_app_tasks("shop/front")
    assert lost.node_id not in (find_home(shop), find_home(shop, "uploads"))
    shop.run("node", "maintenance", lost.node_id)
    shop.run("stack", "deploy", "-f", file, "shop", "--detach", "--atomic")
    time.sleep(10)
    shop.at = next(node.number for node in shop.cluster.nodes if node.name != lost.node_id)
    next(node for node in shop.cluster.nodes if node.name == lost.node_id).kill9()
    wait_until(lambda: shop.starts, 90, "the replacement", poll_s=1)
    assert shop.starts == [{"old"}]
