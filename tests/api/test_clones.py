"""Tests what a stack clone keeps of its source, and who may create one."""

import msgspec
import pytest

from api.restores.cloning import rewrite_contents_for_clone
from consensus import commands as c
from consensus.model.clone import Clone
from consensus.model.host_access import host_access
from consensus.model.stack_backup_contents import StackContents
from consensus.outcomes import Refusal
from hivemind.backups.restore_test_plan import ResourceNeeds, plan_restore_test
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from runtime.node.resource_sample import NodeResourceSample
from tests.api.conftest import Client
from tests.api.populated_world import PopulatedWorld
from tests.consensus.making import spec
from tests.runtime.network.nft.test_isolation import cluster

POWERS = {
    "binds": [{"host_path": "/srv", "mount_path": "/srv"}],
    "privileged": True,
    "devices": ["/dev/fuse"],
    "gpus": 1,
    "cap_add": ["NET_ADMIN", "CHOWN"],
    "security_opt": ["seccomp=unconfined"],
}
SIDE = {"name": "side", "image": "side", **POWERS}
ACCESS = POWERS | {"network_mode": "host", "pid": "host", "ipc": "host", "sidecars": [SIDE], "init_containers": [SIDE]}
TEST = Clone(namespace="copy", source="shop", is_test=True)


def make_contents(**fields):
    def describe(name, **more):
        return {name: {"name": name, "namespace": "shop", **more}}

    entrances = {"ports": [{"container_port": 80, "host_port": 8080}], "routes": [{"domain": "shop.example.com"}]}
    outside = {"endpoints": [{"ip_address": "192.0.2.1", "port": 5432}], "ports": [{"port": 1, "host_port": 8080}]}
    contents = {
        "namespace": "shop",
        "apps": describe("web", image="web", labels={"hivemind.stack": "shop"}, **entrances, **fields),
        "jobs": describe("mail", image="web", schedule="@daily", **fields),
        "volumes": describe("share", type="nfs", server="192.0.2.1", path="/shop", created_at_s=0),
        "mount_options": {"share": "password=shop"},
        "services": describe("legacy", created_at_s=0, **outside),
        "policies": describe("closed"),
        "paused": ["mail"],
        "confined": ["web"],
    }
    return msgspec.convert(contents, StackContents)


def plan(contents):
    load = NodeResourceSample(memory_available_bytes=8 << 30, disk_total_bytes=100 << 30, disk_available_bytes=90 << 30)
    return plan_restore_test(cluster().state, TEST, contents, ResourceNeeds(0, {}), {"n1": load})


def test_nothing_in_a_clone_refers_to_production():
    clone, _ = rewrite_contents_for_clone(make_contents(networks=["shop_back"]), "copy")
    assert [word for word in (b"shop", b"8080", b"192.0.2.1") if word in msgspec.json.encode(clone)] == []
    assert (clone.jobs["mail"].suspended, clone.paused, clone.confined) == (True, (), ("web",))


@pytest.mark.parametrize("field", ACCESS)
def test_node_access_is_removed_from_a_clone_and_keeps_a_restore_test_from_starting(field):
    saved = make_contents(**{field: ACCESS[field]})
    clone, warnings = rewrite_contents_for_clone(saved, "copy")
    assert list(map(host_access, clone.workloads)) == [{}, {}]
    assert field in warnings[0]
    tested, obstacle = plan(saved)
    assert (tested.workloads, field in obstacle) == ([], True)


def test_a_restore_test_needs_free_reservations_but_not_the_time_zone_of_its_node():
    assert plan(make_contents(binds=[{"host_path": "/etc/localtime", "mount_path": "/etc/localtime"}]))[1] == ""
    assert "no node fits" in plan(make_contents(resources={"cpu": 500}))[1]


def test_a_clone_cannot_escape_isolation_through_the_host_network():
    feed = cluster()
    feed.accepted(c.CreateClone(TEST), c.DeployApp(spec("web", namespace="copy", network_mode="host")))
    feed.accepted(*placement.plan(feed.state, NodeLoadAndCoordinates()))
    assert "would bypass the clone's isolation" in feed.tasks("copy/web")[0].placement_message


def test_only_the_namespace_of_a_restore_test_is_deleted_automatically():
    feed = cluster()
    feed.accepted(c.CreateClone(Clone(namespace="staging", source="shop")))
    for name in ("staging", "copy"):
        feed.accepted(c.DeployApp(spec("web", namespace=name)))
        assert isinstance(feed(c.CreateClone(Clone(namespace=name, source="shop", is_test=True))), Refusal)
        assert isinstance(feed(c.DeleteTestClone(name)), Refusal)


@pytest.mark.slow
async def test_a_tenant_clones_only_between_its_own_namespaces():
    world = await PopulatedWorld.create()
    async with world.cleanup:
        await world.send("PATCH", "/nodes/node-1/labels", {"labels": {"hivemind.unguarded": "*"}})
        for name in ("shop", "staging"):
            await world.send("POST", "/tenants/demo/namespaces", {"namespace": name})
        await world.send("POST", "/tenants/demo/members", {"username": "vera", "role": "operator"})
        await world.add_backups()
        member = Client(world, await world.login("vera"))
        for source, name, expected in (("shop", "other", 403), ("default", "staging", 403), ("shop", "staging", 200)):
            status, body = await member.send("POST", f"/stacks/{source}/clone", {"target": name, "point": "latest"})
            assert status == expected, body
        assert (await member.send("POST", "/backups/verify", {"stacks": ["default"]}))[0] == 403
