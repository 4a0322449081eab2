"""Tests that a migration runs once, even if its node is lost or drained."""

import pytest
import trio
from msgspec.structs import replace

from consensus.commands import EvacuateNode, ReportConditions
from consensus.model.node import ConditionKind, NodeCondition
from consensus.model.task import TaskState
from tests.sim.deploys.world import AFTER_MIGRATION, open_world, service


def make_placement(nodes):
    return {"deploy": {"placement": {"constraints": [f"node.id {nodes}"]}}}


def make_release(version, migration="migrate-5", *, migration_nodes="!= n0", web_nodes="== n0"):
    """The leader runs on n0, so that node is never lost."""
    return {
        "migrate": service(version, migration, **make_placement(migration_nodes)),
        "web": service(version, **AFTER_MIGRATION, **make_placement(web_nodes)),
    }


def find_migration_node(world):
    (task,) = (each for each in world.fsm.state.list_app_tasks(world.app("migrate").name) if each.wanted)
    assert task.status.state >= TaskState.RUNNING
    return world.nodes[task.node_id]


@pytest.fixture
async def cluster(clock):
    async with open_world(nodes=3) as opened:
        yield opened


@pytest.mark.parametrize("is_first", [False, True])
@pytest.mark.parametrize("lost_after_s", [30, 700])
async def test_a_deploy_waits_for_the_node_of_its_migration(clock, cluster, is_first, lost_after_s):
    if not is_first:
        await cluster.deploy(make_release(1))
    number = 1 if is_first else 2
    await cluster.submit(make_release(2, "migrate-800"))
    await trio.sleep(lost_after_s)
    node = find_migration_node(cluster)
    node.stop(power=False)
    await trio.sleep(200)
    shown = {each["name"]: each["message"] for each in (await cluster.get(number))["services"]}
    assert shown["migrate"] == f"its node {node.id} is lost, so its result is unknown; waiting for the node"
    await node.start()
    assert (await cluster.wait(number))["status"] == "succeeded"
    assert (cluster.migrations["2"], cluster.killed, cluster.serving()) == (1, [], {"web": {"2"}})


@pytest.mark.slow
@pytest.mark.parametrize("is_new", [False, True])
async def test_a_deploy_is_rolled_back_if_the_node_stays_lost(clock, cluster, is_new):
    await cluster.deploy({"web": service(1, **make_placement("== n0"))} if is_new else make_release(1))
    await cluster.submit(make_release(2, "migrate-100"))
    await trio.sleep(30)
    node = find_migration_node(cluster)
    node.stop(power=True)
    result = await cluster.wait(2)
    assert result["status"] == "rolled_back"
    assert f"its node {node.id} is lost, so its result is unknown; check the data" in result["message"]
    await trio.sleep(700)
    assert (cluster.migrations["2"], cluster.serving()) == (1, {"web": {"1"}})
    assert (await cluster.deploy(make_release(2, "migrate-100")))["status"] == "succeeded"
    assert (cluster.migrations["2"], cluster.serving()) == (2, {"web": {"2"}})


@pytest.mark.parametrize("action", ["cancel", "deploy"])
async def test_a_user_can_skip_waiting_for_the_lost_node(clock, cluster, action):
    await cluster.deploy(make_release(1))
    await cluster.submit(make_release(2, "migrate-100"))
    await trio.sleep(30)
    find_migration_node(cluster).stop(power=True)
    await trio.sleep(30)
    if action == "cancel":
        assert (await cluster.admin.send("POST", "/stacks/shop/deploys/2/cancel"))[0] == 200
        assert ((await cluster.wait(2, 120))["status"], cluster.serving()) == ("rolled_back", {"web": {"1"}})
    else:
        await cluster.submit(make_release(3))
        assert ((await cluster.wait(3, 120))["status"], cluster.serving()) == ("succeeded", {"web": {"3"}})
    assert cluster.migrations["2"] == 1


async def test_a_failed_migration_does_not_run_again_when_its_node_is_lost(clock, cluster):
    await cluster.deploy(make_release(1))
    await cluster.submit(make_release(2, "fail-20"))
    await trio.sleep(10)
    node = find_migration_node(cluster)
    assert (await cluster.wait(2))["status"] == "rolled_back"
    node.stop(power=True)
    await trio.sleep(700)
    assert (cluster.migrations["2"], cluster.serving()) == (1, {"web": {"1"}})


async def test_a_drain_waits_for_a_running_migration(clock, cluster):
    await cluster.deploy(make_release(1))
    await cluster.submit(make_release(2, "migrate-100"))
    await trio.sleep(30)
    node = find_migration_node(cluster)
    status, response = await cluster.admin.send(
        "POST", f"/nodes/{node.id}/maintenance", {"enable": True, "drain": True}
    )
    assert status == 200, response
    assert (await cluster.wait(2))["status"] == "succeeded"
    await trio.sleep(60)
    assert (cluster.migrations["2"], cluster.killed) == (1, [])
    assert not cluster.fsm.state.list_tasks_to_drain(node.id)


async def test_the_old_version_is_replaced_at_once_if_it_is_lost_too(clock, cluster):
    await cluster.deploy(make_release(1, web_nodes="!= n0"))
    (old,) = cluster.fsm.state.list_app_tasks(cluster.app("web").name)
    await cluster.submit(make_release(2, "migrate-500", migration_nodes=f"== {old.node_id}", web_nodes="!= n0"))
    await trio.sleep(30)
    find_migration_node(cluster).stop(power=True)
    await trio.sleep(60)
    (new,) = filter(cluster.fsm.state.serves, cluster.fsm.state.list_app_tasks(old.app))
    assert (new.revision, (await cluster.get(2))["migrations"]) == (
        old.revision,
        [{"name": "migrate", "status": "unknown"}],
    )
    assert new.node_id != old.node_id


async def test_the_wait_is_short_if_the_old_version_stays_down(clock, cluster):
    await cluster.deploy(make_release(1, web_nodes="== n1"))
    await cluster.submit(make_release(2, "migrate-500", migration_nodes="== n1", web_nodes="== n1"))
    await trio.sleep(30)
    find_migration_node(cluster).stop(power=True)
    await trio.sleep(120)
    assert (await cluster.get(2))["status"] == "rolling_back"


async def test_the_old_version_leaves_a_node_whose_engine_fails_during_the_migration(clock, cluster):
    await cluster.deploy(make_release(1, migration_nodes="== n0", web_nodes="!= n0"))
    (old,) = cluster.fsm.state.list_app_tasks(cluster.app("web").name)
    await cluster.submit(make_release(2, "migrate-500", migration_nodes="== n0", web_nodes="!= n0"))
    await trio.sleep(10)
    cluster.nodes[old.node_id].containers[old.id] = replace(old.status, state=TaskState.FAILED)
    cluster.changed()
    condition = NodeCondition(kind=ConditionKind.ENGINE_UNAVAILABLE, message="connection refused")
    await cluster.propose(ReportConditions(old.node_id, cluster.nodes[old.node_id].boot_id, (condition,)))
    await cluster.propose(EvacuateNode(old.node_id))
    await trio.sleep(30)
    (new,) = filter(cluster.fsm.state.serves, cluster.fsm.state.list_app_tasks(old.app))
    assert (new.revision, new.node_id == old.node_id) == (old.revision, False)
