"""Tests the reboot routes. The node checks are fakes, and no controller advances the reboot."""

import pytest

from api.interfaces.reboots import CHECK_REBOOT, RebootBlockers
from api.interfaces.upgrade import READ_UPGRADE, LastUpgrade, Upgrade, UpgradeStatus
from consensus.commands import DelayReboot
from consensus.commands.reboot import RebootPosition
from tests.api.conftest import Client, World
from tests.api.test_delegation import make_key

PATH = "/cluster/reboot"


@pytest.fixture
async def world():
    world = World()
    await world.found()
    await world.add_node("node-2")
    return world


def stub_node_response(world, service, value):
    async def handle(node_id, request):
        return value

    world.deps.nodes.handlers[service] = handle


async def test_no_reboot_begins_during_an_upgrade(admin, world):
    about = {"id": "1", "source": "node-1", "version": "1", "digest": "d", "started_at": "now", "nodes": []}
    stub_node_response(world, READ_UPGRADE, LastUpgrade(Upgrade(status=UpgradeStatus.RUNNING, **about)))
    status, error = await admin.send("POST", PATH, {"all": True, "accept_gap": True})
    assert (status, "an upgrade of the cluster is in progress" in error["message"]) == (409, True)
    assert await admin.get(PATH) == {"reboot": None}


async def test_only_users_who_may_read_all_containers_see_app_names(admin, world):
    role = {"name": "janitor", "permissions": [{"verb": "*", "resource": "nodes"}]}
    assert (await admin.send("POST", "/roles", role))[0] == 201
    key, _ = await make_key(world, admin, "reboots", role="janitor")
    stub_node_response(world, CHECK_REBOOT, RebootBlockers([], ["node-1: app hidden would stop"]))
    for client, sees in ((admin, True), (key, False)):
        status, error = await client.send("POST", PATH, {"all": True})
        assert (status, "hidden" in error["message"]) == (409, sees)

    status, plan = await key.send("POST", PATH, {"all": True, "accept_gap": True})
    assert (status, plan["nodes"], "hidden" in str(plan)) == (200, ["node-2", "node-1"], False)
    run = (await admin.get(PATH))["reboot"]
    await world.propose(DelayReboot(RebootPosition(run["id"], "node-2", "checking"), "app hidden would stop"))
    assert ["hidden" in str(await client.get(PATH)) for client in (admin, key)] == [True, False]
    assert (await admin.send("POST", PATH, {"all": True, "accept_gap": True}))[0] == 409


async def test_an_operator_cannot_reboot_nodes(admin, world):
    key, _ = await make_key(world, admin, "operator", role="operator")
    assert (await key.send("POST", PATH, {"all": True}))[0] == 403
    assert (await key.send("POST", f"{PATH}/cancel"))[0] == 403


async def test_a_reboot_request_whose_response_was_lost_is_not_reported_as_refused(admin, world):
    order = ("POST", PATH, {"all": True})
    assert (await admin.request(*order, **{"Idempotency-Key": "first"}))[0] == 200
    run = await admin.get(PATH)
    stub_node_response(world, CHECK_REBOOT, RebootBlockers(["the reboot of node node-2 is in progress"], []))
    status, again, _ = await admin.request(*order, **{"Idempotency-Key": "first"})
    assert (status, again["data"]["problems"], await admin.get(PATH)) == (200, [], run)
    assert (await admin.request(*order, **{"Idempotency-Key": "second"}))[0] == 409


@pytest.mark.parametrize("dry_run", [False, True])
async def test_a_cluster_with_older_nodes_is_advised_to_upgrade_instead_of_accepting_downtime(dry_run):
    world = World()
    await world.found(feature_level=3)
    stub_node_response(world, CHECK_REBOOT, RebootBlockers([], ["node-1: the cluster would lose its quorum"]))
    status, error = await Client(world, await world.login()).send("POST", PATH, {"all": True, "dry_run": dry_run})
    assert (status, "level" in error.get("message", "")) == (409, True)
