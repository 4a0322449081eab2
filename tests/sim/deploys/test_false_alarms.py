"""Tests that a deploy's automatic actions do no harm in situations that only resemble their triggers."""

import pytest
import trio

from consensus.commands import EvacuateNode, ReportConditions
from consensus.model.node import ConditionKind, NodeCondition
from tests.sim.deploys.test_lost_nodes import cluster, make_release  # noqa: F401
from tests.sim.deploys.world import AFTER_MIGRATION, service

pytestmark = pytest.mark.slow
AFTER_DATABASE = {"depends_on": {"db": {"condition": "service_healthy"}}}


def make_stack(version, database="good"):
    return {
        "db": service(1, database, healthcheck={"test": ["CMD", "true"]}),
        "migrate": service(version, "migrate-5", **AFTER_DATABASE),
        "web": service(version, **AFTER_MIGRATION),
    }


@pytest.mark.parametrize("outage", ["engine", "daemon"])
async def test_the_old_version_outlives_its_supervisor_during_a_migration(clock, cluster, outage):  # noqa: F811
    nodes = {"migration_nodes": "== n0", "web_nodes": "!= n0"}
    await cluster.deploy(make_release(1, **nodes))
    (old,) = cluster.fsm.state.list_app_tasks(cluster.app("web").name)
    node = cluster.nodes[old.node_id]
    await cluster.submit(make_release(2, "migrate-200", **nodes))
    await trio.sleep(10)
    if outage == "engine":
        condition = NodeCondition(kind=ConditionKind.ENGINE_UNAVAILABLE, message="connection refused")
        await cluster.propose(ReportConditions(node.id, node.boot_id, (condition,)))
        await cluster.propose(EvacuateNode(node.id))
    else:
        node.stop(power=False)
        await trio.sleep(30)
        await node.start()
    for _ in range(60):
        assert cluster.serving()["web"] == {"1"}
        await trio.sleep(1)
    assert sum(task.wanted and task.revision == old.revision for task in cluster.fsm.state.list_app_tasks(old.app)) == 1
    assert (await cluster.wait(2))["status"] == "succeeded"
    assert (cluster.migrations["2"], cluster.killed) == (1, [])


async def test_a_pending_migration_that_the_next_deploy_repeats_is_not_cancelled(clock, cluster):  # noqa: F811
    await cluster.deploy(make_stack(1))
    await cluster.submit(make_stack(2, "slow-60"))
    await trio.sleep(5)
    assert not cluster.migrations["2"]
    result = await cluster.deploy(make_stack(2, "slow-60") | {"worker": service(3)})
    assert (result["status"], cluster.migrations["2"], cluster.serving()["web"]) == ("succeeded", 1, {"2"})


async def test_a_rollback_keeps_a_failed_migration_that_an_earlier_deploy_ran_successfully(clock, cluster):  # noqa: F811
    await cluster.deploy(make_release(1))
    await cluster.submit(make_release(2, "fail-5"), atomic=False)
    await cluster.wait_idle()
    assert (await cluster.deploy(make_release(3, "fail-5")))["status"] == "rolled_back"
    assert (cluster.versions(), cluster.migrations["1"]) == ({"migrate": "1", "web": "1"}, 1)
