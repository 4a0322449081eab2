"""Tests that volumes with a default replica count gain a replica when a third node joins, and that enabling replication
costs one restart.
"""

import itertools

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.deployment import Change
from consensus.model.tenant import Quotas, Tenant
from consensus.model.update_strategy import RollingUpdate
from consensus.model.volume_group import StoragePoolReport, VolumePolicy
from consensus.queries.rollouts.rollout_deadline import find_progress_deadline_s
from hivemind.orchestrator.apps import rolling_replacement
from hivemind.orchestrator.volumes.automatic_mirrors import RETRY_S, AutomaticMirrorController
from hivemind.orchestrator.volumes.group_planning import plan_volume_groups
from runtime.volumes.gateway import POOL_CAPACITY, USAGE
from runtime.volumes.results import VolumeContents
from tests.api import conftest
from tests.api.conftest import NOW_S
from tests.api.copied_volumes import CopyWorld, mount
from tests.hivemind.orchestrator.test_volume_groups import Cluster

GIB = 1 << 30
admin = conftest.admin


class GrowthScenario(CopyWorld):
    """Each volume has 1 GiB."""

    def __init__(self):
        super().__init__()
        self.room = {"node-2": 10 * GIB, "node-3": 20 * GIB}
        self.nodes.handlers |= {USAGE: self._measure, POOL_CAPACITY: self._read_free_space}
        self.growth = AutomaticMirrorController(self.fsm, self.proposer, None, self.nodes)

    async def _measure(self, node_id, name):
        return VolumeContents(GIB, 1)

    async def _read_free_space(self, node_id, request):
        return self.room[node_id]

    async def create(self, admin, key, **body):
        assert (await admin.send("POST", "/volumes/create", {"name": key, "node": "node-1", **body}))[0] == 201
        await self.do(c.ReportCopies("node-1", present=(self.choose_copy_name(key),)))

    async def join(self, *numbers):
        for number in numbers:
            await self.add_node(f"node-{number}")
            await self.do(c.ReportPool(StoragePoolReport(node_id=f"node-{number}", kind="file")))
        return await self.settle()

    async def settle(self):
        """Return the mirrors by volume."""
        index = None
        while index != self.fsm.index:
            index = self.fsm.index
            await self.growth.add_first_mirrors()
            self.plan = plan_volume_groups(self.fsm.state, NOW_S)
            for command in self.plan.commands:
                await self.do(command)
            for group in self.fsm.state.volume_groups.values():
                for mirror in (each for each in group.mirrors if not each.current):
                    await self.do(c.ReportMirror(group.id, group.epoch, mirror.node_id))
        return {name: self.find_group(name).mirror_ids for name in self.fsm.state.group_by_volume}


@pytest.fixture
async def world():
    return await GrowthScenario().start(1)


async def test_only_a_default_replica_count_grows(world, admin):
    changes, expected = [{"copies": 1}, {"max_loss": "9s"}, {"size": "5G"}], {}
    for number, (first, later) in enumerate(itertools.product(changes, repeat=2)):
        await world.create(admin, f"v{number}", pooled=True, **first)
        assert (await admin.send("PATCH", f"/volumes/v{number}", later))[0] == 200
        if "copies" not in first | later:
            expected[f"v{number}"] = 1
    await world.create(admin, "plain")
    await world.fill("released", pooled=True)
    await world.do(c.SetSetting("volumes.copies", 1))
    await world.create(admin, "by-setting", pooled=True)
    assert await world.join(2) == {}
    assert {name: len(mirrors) for name, mirrors in (await world.join(3)).items()} == expected
    assert {group.fence for group in world.fsm.state.volume_groups.values()} == {"wanted"}


@pytest.mark.parametrize(
    ("other", "grows"), [({"pooled": True}, True), ({"pooled": True, "copies": 1}, False), ({}, False)]
)
async def test_growth_neither_overrides_nor_moves_a_co_located_volume(world, admin, other, grows):
    await world.create(admin, "a", pooled=True)
    await world.create(admin, "b", **other)
    await world.deploy(replicas=1, volumes=mount("a", "b"))
    tasks = world.fsm.state.tasks
    assert await world.join(2, 3) == ({"a": ["node-3"], "b": ["node-3"]} if grows else {})
    assert world.fsm.state.tasks == tasks


async def test_a_lack_of_capacity_is_shown_until_a_node_has_some(world, admin, mock_clock):
    await world.create(admin, "a", pooled=True)
    world.room = dict.fromkeys(world.room, GIB)
    assert await world.join(2, 3) == {}
    assert "no other node has enough free disk space" in world.plan.shortages["a"]
    world.room["node-2"] = 2 * GIB
    mock_clock.jump(RETRY_S)
    assert (await world.settle(), world.plan.shortages) == ({"a": ["node-2"]}, {})


async def test_growth_exceeds_no_quota_and_stalls_no_commit(world, admin):
    quotas = Quotas(storage_limit="3G")
    await world.do(
        c.CreateTenant(
            Tenant(
                id="t",
                name="t",
                owner_id="admin",
                namespaces=["shop"],
                resource_quotas=quotas,
                created_at_s=1.0,
                updated_at_s=1.0,
            )
        )
    )
    await world.create(admin, "shop/a", pooled=True, size="2G")
    await world.create(admin, "pg", pooled=True)
    await world.deploy(replicas=1, volumes=mount("pg"), database="postgres", without_copy="wait")
    assert await world.join(2, 3) == {}
    assert "exceeds a quota" in world.plan.shortages["shop/a"]
    assert "without_copy: wait" in world.plan.shortages["pg"]


# -- one restart


def start_update(cluster, **changes):
    spec = replace(cluster.state.apps["db"].spec, **changes)
    cluster.accepted(c.CreateDeployment("db", Change(spec=spec), execute=True))


def begin_protecting():
    cluster = Cluster()
    cluster.deploy()
    start_update(cluster, database="postgres")
    assert rolling_replacement.plan(cluster.state, ["db"]) == [], "the move is about to begin"
    cluster.settle()
    assert rolling_replacement.plan(cluster.state, ["db"]) == []
    return cluster


def test_a_rollout_shares_the_restart_of_its_move_however_long_that_takes():
    cluster = begin_protecting()
    app, later_s = cluster.state.apps["db"], cluster.wall_s + 86400
    revision = cluster.state.find_active_deployment(app).new_revision
    assert (
        find_progress_deadline_s(cluster.state, app, revision, RollingUpdate(), tasks=[], since_s=0, wall_s=later_s)
        > later_s
    )
    cluster.hand_over()
    assert [(task.revision, task.serving) for task in cluster.tasks("db")] == [(revision, True)]
    assert rolling_replacement.plan(cluster.state, ["db"]) == []


def test_a_rollout_continues_when_its_move_fails():
    cluster = begin_protecting()
    cluster.accepted(c.CancelHandover("data", cluster.group.handover.since_s, "no room"))
    assert rolling_replacement.plan(cluster.state, rolling_replacement.list_rollouts_awaiting_others(cluster.state))


def test_an_earlier_move_delays_no_rollout():
    cluster = Cluster()
    cluster.deploy()
    cluster.accepted(c.SetVolumePolicy(VolumePolicy(volume="data", copies=2)))
    cluster.settle()
    start_update(cluster, env={"FIX": "1"})
    assert rolling_replacement.plan(cluster.state, ["db"])
