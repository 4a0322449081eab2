"""Tests the leader's plans for replicated volumes, applied to a real state machine."""

import random
from collections import Counter

import pytest
from msgspec.structs import replace

from api.views.replication_progress import make_replication_progress
from consensus import commands as c
from consensus.commands.volume_group import GroupPlan
from consensus.model.alert import AlertKind, Severity
from consensus.model.app_spec import Port
from consensus.model.http_route import HttpRoute
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.task_wait_reasons import AwaitsMove
from consensus.model.volume import Volume
from consensus.model.volume_copies import CopyName, is_pooled
from consensus.model.volume_group import (
    LEASE_S,
    DamagedVolume,
    PoolDamage,
    Promotion,
    StoragePoolReport,
    VolumePolicy,
    mirror_id,
)
from consensus.outcomes import Refusal
from consensus.queries.alert_reconciliation import raise_alert
from consensus.queries.nodes.volume_drain_blockers import describe_move_off_draining_node
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import find_volume_group, has_lost_writer, is_in_pool
from consensus.store.index_rebuild import rebuild_indexes
from hivemind.orchestrator.apps import replicas
from hivemind.orchestrator.nodes import rescheduling
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.volumes.durable_response_alerts import list_unconfirmed_write_alerts
from hivemind.orchestrator.volumes.failover import ChosenMirror, choose_mirror_to_promote
from hivemind.orchestrator.volumes.group_planning import CoMountedVolumesCache, plan_volume_groups
from hivemind.orchestrator.volumes.handovers import list_handover_target_nodes
from hivemind.orchestrator.volumes.writer_leases import WriterLeases
from runtime.volumes.mirrors.services import MirrorStatus
from tests.consensus.making import Feed, facts, running, spec


class Cluster(Feed):
    """Nodes n1, n2, … with pools. Volumes get their data on n1."""

    def __init__(self, nodes=3, zones=""):
        super().__init__()
        self.later_s = 0.0
        for name in self.add_nodes(nodes):
            self.accepted(c.ReportPool(StoragePoolReport(node_id=name, kind="file")))
        for number, zone in enumerate(zones, 1):
            self.label(f"n{number}", **{"topology.zone": zone})

    @property
    def wall_s(self):
        return 1000.0 + self.fsm.index + self.later_s

    @property
    def group(self):
        return find_volume_group(self.state, "data")

    def label(self, node_id, **labels):
        self.accepted(c.ChangeNodeLabels(node_id, labels))

    def create(self, name="data", **policy):
        volume = Volume(name=name, node_id="n1", created_at_s=1.0)
        self.accepted(c.CreateVolume(volume, policy=VolumePolicy(volume="", **policy) if policy else None))

    def deploy(self, name="db", volumes=("data",), **more):
        self.accepted(c.DeployApp(spec(name, volumes=[VolumeMount(each, f"/{each}") for each in volumes], **more)))
        self.settle()

    def settle(self):
        """Run the planners, and let the nodes start and remove containers, until nothing changes."""
        for _ in range(30):
            before = self.fsm.index
            self.accepted(*rescheduling.plan(self.state, self.wall_s))
            self.accepted(*replicas.plan(self.state, self.state.apps))
            self.accepted(*placement.plan(self.state, NodeLoadAndCoordinates()))
            for copy in list(self.state.live_copies.values()):
                if copy.status == "new" and copy.node_id in self.state.nodes:
                    self.accepted(c.ReportCopies(copy.node_id, present=(CopyName(copy.volume, copy.engine_name),)))
            for task in list(self.state.tasks.values()):
                if task.node_id and self.state.nodes[task.node_id].tasks_count_as_alive:
                    if not task.wanted:
                        self.accepted(c.ReportTasks(task.node_id, [], removed=[task.id]))
                    elif not task.serving:
                        self.report(running(), task.id)
            self.plan = plan_volume_groups(self.state, self.wall_s)
            self.accepted(*self.plan.commands)
            if self.fsm.index == before:
                return
        raise AssertionError(f"the plans do not end: {self.plan.commands}")

    def complete(self, *node_ids):
        """The mirrors get a round, and the writer arms its fence."""
        group = self.group
        self.accepted(*(c.ReportMirror(group.id, group.epoch, each) for each in node_ids or group.mirror_ids))
        self.accepted(c.ReportFence(group.id, group.epoch))
        self.settle()

    def set_status(self, node_id, status):
        self.accepted(c.SetNodeStatus(node_id=node_id, expected=self.state.nodes[node_id].status, status=status))
        self.settle()

    def name_copies(self):
        return {name: f"hivemind_pool-{name}-{self.fsm.index}" for name in self.group.volumes}

    def hand_over(self):
        group, names = self.group, self.name_copies()
        self.accepted(c.StopForHandover(group.id, group.epoch, group.handover.since_s))
        self.settle()
        self.accepted(c.FinishHandover(group.id, group.epoch, group.handover.since_s, names))
        self.settle()

    def lose_writer(self):
        self.set_status(self.group.writer, NodeStatus.LOST)
        self.accepted(c.BeginFailover(self.group.id, self.group.epoch))

    def choose(self, errors_s=None, **ages_s):
        """The leader's choice 11 s after the writer's last lease, if the mirrors' data has these ages then.

        `errors_s`: by node, how far the writer's clock was ahead when it sent that data.
        """
        now_s = {each: 1e9 if errors_s is None else self.wall_s + errors_s.get(each, 0) for each in ages_s}
        group, leases = self.group, WriterLeases(-100.0)
        leases._granted_s = dict.fromkeys(group.volumes, 0.0)
        found = {
            node_id: MirrorStatus(round=f"r{age_s}", epoch=group.epoch, data_at_s=now_s[node_id] - age_s, age_s=age_s)
            for node_id, age_s in ages_s.items()
        }
        answers = {node_id: dict.fromkeys(group.keys.values(), status) for node_id, status in found.items()}
        return choose_mirror_to_promote(
            self.state, group, answers, leases, asked_s=11.0, wall_s=self.wall_s, can_run=bool
        )

    def finish(self, choice):
        failover = self.group.failover
        return self(
            c.FinishFailover(self.group.id, failover.id, failover.ordered, self.name_copies(), choice.promotion)
        )


def make_replicated(nodes=3, copies=2, zones="", app=None, **policy):
    cluster = Cluster(nodes, zones)
    cluster.create(copies=copies, **policy)
    cluster.deploy(**(app or {}))
    cluster.complete()
    return cluster


# -- groups and mirrors


def test_volumes_without_a_policy_get_no_group():
    cluster = Cluster()
    cluster.deploy()
    assert not cluster.state.volume_groups
    assert not is_in_pool(cluster.state, "data")


def test_the_default_of_the_cluster_applies_to_new_volumes_only():
    cluster = Cluster()
    cluster.deploy("old", ["before"])
    cluster.accepted(c.SetSetting("volumes.copies", 2))
    cluster.deploy()
    assert is_in_pool(cluster.state, "data")
    assert [group.volumes for group in cluster.state.volume_groups.values()] == [["data"]]


def test_volumes_that_are_mounted_together_share_a_group_and_keep_their_keys():
    cluster = make_replicated()
    key = cluster.group.keys["data"]
    cluster.deploy("worker", ["data", "uploads"])
    assert cluster.group.volumes == ["data", "uploads"]
    assert is_in_pool(cluster.state, "uploads")
    assert (cluster.group.keys["data"], cluster.group.fence) == (key, "wanted")
    assert not cluster.state.mirror_discards

    uploads = cluster.group.keys["uploads"]
    cluster.accepted(c.DeleteApp("worker"))
    cluster.settle()
    assert cluster.group.keys == {"data": key}
    assert {order.key for order in cluster.state.mirror_discards.values()} == {uploads}


def test_replicas_are_spread_over_zones():
    assert make_replicated(5, copies=3, zones="aabbc").group.mirror_ids == ["n3", "n5"]


def test_data_stays_off_the_nodes_that_its_app_must_avoid():
    cluster = Cluster(4)
    for node_id in ("n1", "n4"):
        cluster.label(node_id, region="eu")
    cluster.create(copies=3)
    cluster.deploy(node_affinity="region=eu")
    assert cluster.group.mirror_ids == ["n4"]
    assert "no other ready node" in cluster.plan.shortages["data"]


def test_the_groups_of_a_stack_share_one_alert_about_a_node_that_is_down():
    cluster, names = Cluster(2), ["blog/a", "shop/a", "shop/b"]
    for name in names:
        volume = Volume(name=name, namespace=name[:4], node_id="n1", created_at_s=1.0)
        cluster.accepted(c.CreateVolume(volume, policy=VolumePolicy(volume="", copies=2)))
    cluster.settle()
    cluster.set_status("n2", NodeStatus.LOST)
    assert sorted(cluster.plan.shortages) == ["blog/a", "shop/a"]
    about = {"severity": Severity.WARNING, "resource": "volume/shop/b", "message": "earlier", "wall_s": 1.0}
    cluster.accepted(raise_alert(cluster.state, AlertKind.COPY_MISSING, "shop/b", **about))
    cluster.settle()
    assert sorted(cluster.plan.shortages) == ["blog/a", "shop/b"]
    assert "volumes a, b are missing a replica: node n2 is down" in cluster.plan.shortages["shop/b"]
    assert {make_replication_progress(cluster.state, cluster.state.volumes[name], []).stage for name in names} == {
        "blocked"
    }
    cluster.set_status("n2", NodeStatus.READY)
    assert not cluster.plan.shortages


@pytest.mark.parametrize("lost", ["n1", "n2"])
def test_a_stack_with_durable_responses_gets_one_alert_during_and_after_a_failover(lost):
    routes = [HttpRoute(domain="db.example.com", durable_responses=True)]
    cluster = make_replicated(app={"ports": [Port(80)], "routes": routes})
    other = Volume(name="other", node_id="n3", created_at_s=1.0)
    cluster.accepted(c.CreateVolume(other, policy=VolumePolicy(volume="", copies=3)))
    cluster.settle()

    def record_in_sync(*node_ids):
        group = cluster.group
        cluster.accepted(c.SetInSync(group.id, group.epoch, group.in_sync_version, node_ids))
        cluster.settle()

    record_in_sync("n2")
    cluster.set_status(lost, NodeStatus.LOST)
    assert not cluster.plan.shortages
    if lost == "n1":
        cluster.accepted(c.BeginFailover(cluster.group.id, cluster.group.epoch))
        cluster.finish(cluster.choose(n2=11.0))
        record_in_sync()
    assert (cluster.plan.shortages, list(dict(list_unconfirmed_write_alerts(cluster.state)))) == ({}, ["default"])

    cluster.accepted(c.DeleteApp("db"))
    cluster.settle()
    assert f"volumes data, other are missing a replica: node {lost} is down" in cluster.plan.shortages["data"]


def test_a_lost_replica_is_replaced_after_a_while_and_dropped_when_its_successor_is_complete():
    cluster = make_replicated()
    cluster.set_status("n2", NodeStatus.LOST)
    assert cluster.group.mirror_ids == ["n2"]
    assert "node n2 is down" in cluster.plan.shortages["data"]
    assert cluster.plan.due_at_s == cluster.state.nodes["n2"].status_since_s + 300

    cluster.later_s = 300
    cluster.settle()
    assert (cluster.group.mirror_ids, dict(cluster.state.mirror_discards)) == (["n2", "n3"], {})
    cluster.complete("n3")
    assert cluster.group.mirror_ids == ["n3"]
    assert [order.node_id for order in cluster.state.mirror_discards.values()] == ["n2"]
    assert not cluster.plan.shortages


@pytest.mark.parametrize(
    "command",
    [c.SetVolumePolicy(VolumePolicy(volume="data")), c.DeleteVolume("data", force=True), c.ResetVolume("data")],
    ids=lambda command: type(command).__name__,
)
def test_no_replica_is_discarded_while_the_writer_is_lost(command):
    cluster = make_replicated()
    group = cluster.group
    cluster.set_status("n1", NodeStatus.LOST)
    cluster.accepted(c.RescheduleTasks([task.id for task in cluster.tasks("db")]), command)
    cluster.settle()
    assert isinstance(cluster(c.ArrangeGroups("n1", {group.id: group.epoch}, ())), Refusal)
    assert not cluster.state.mirror_discards
    if cluster.group is not None and cluster.group.writer != "n1":
        assert cluster.group.keys["data"] != group.keys["data"], "the empty volume would overwrite the mirror"


def test_deleting_a_volume_discards_its_replicas_and_its_policy():
    cluster = make_replicated()
    cluster.accepted(c.DeleteVolume("data", force=True))
    assert sorted(order.node_id for order in cluster.state.mirror_discards.values()) == ["n1", "n2"]
    assert not cluster.state.volume_groups
    assert not cluster.state.volume_policies


@pytest.mark.parametrize(
    ("more", "reason"),
    [
        ({"nodes": 2}, "fewer than 3 nodes"),
        ({"failover": "manual"}, "manual"),
        ({"app": {"network_mode": "host"}}, "db has the host's network"),
        ({"app": {"cap_add": ["cap_net_admin"]}}, "db may change the rules"),
    ],
)
def test_a_group_without_fencing_fails_over_only_on_request(more, reason):
    cluster = make_replicated(**more)
    assert cluster.group.fence == "off"
    cluster.lose_writer()
    assert reason in cluster.choose(n2=12)
    cluster.accepted(c.PromoteCopy("data"))
    assert not isinstance(cluster.finish(cluster.choose(n2=12)), Refusal)


def test_a_stale_report_does_not_activate_later_fencing():
    cluster = make_replicated()
    late = c.ReportFence(cluster.group.id, cluster.group.epoch)
    for failover in ("manual", "auto"):
        cluster.accepted(c.SetVolumePolicy(VolumePolicy(volume="data", copies=2, failover=failover)))
        cluster.settle()
    assert isinstance(cluster(late), Refusal)
    assert cluster.group.fence == "wanted"


# -- handovers


def test_a_drain_moves_the_app_only_after_its_data():
    cluster = make_replicated()
    cluster.accepted(c.SetMaintenance("n1", enable=True, drain=True))
    cluster.settle()
    group = cluster.group
    assert (group.handover.to, group.handover.reason) == ("n2", "drain")
    finish = c.FinishHandover(group.id, group.epoch, group.handover.since_s, cluster.name_copies())
    assert isinstance(cluster(finish), Refusal)

    cluster.accepted(c.StopForHandover(group.id, group.epoch, group.handover.since_s))
    assert isinstance(cluster(finish), Refusal), "the container has not ended"
    cluster.settle()
    [waiting] = cluster.tasks("db")
    assert (waiting.node_id, waiting.wait) == (None, AwaitsMove("data"))
    cluster.accepted(c.PlaceTasks([c.Placement(waiting.id, "n2")]))
    assert cluster.tasks("db")[0].node_id is None

    cluster.accepted(finish)
    cluster.settle()
    assert [task.node_id for task in cluster.tasks("db")] == ["n2"]
    assert (cluster.group.writer, cluster.group.fence) == ("n2", "wanted")
    assert not cluster.state.kept_copies


def test_an_unreplicated_pool_volume_moves_and_leaves_nothing_behind():
    cluster = Cluster()
    cluster.create(pooled=True)
    cluster.deploy()
    cluster.accepted(c.BeginHandover("data", "n3"))
    cluster.settle()
    cluster.hand_over()
    assert [task.node_id for task in cluster.tasks("db")] == ["n3"]
    assert cluster.group is None
    assert sorted(order.node_id for order in cluster.state.mirror_discards.values()) == ["n1", "n3"]


def test_a_move_to_a_node_without_capacity_is_abandoned_before_the_app_stops():
    cluster = make_replicated(app={"memory": "6Gi"})
    cluster.deploy("other", [], memory="6Gi", node_affinity="node.id=n3")
    [task] = cluster.tasks("db")
    cluster.accepted(c.BeginHandover("data", "n3"))
    cluster.settle()
    assert "db cannot run on node n3: lacks memory" in cluster.group.setback.problem
    assert (cluster.tasks("db"), cluster.group.mirror_ids) == ([task], ["n2"])


def test_the_app_starts_again_if_the_target_is_lost_at_the_last_moment():
    cluster = make_replicated()
    cluster.accepted(c.BeginHandover("data", "n2"))
    group = cluster.group
    cluster.accepted(c.StopForHandover(group.id, group.epoch, group.handover.since_s))
    cluster.set_status("n2", NodeStatus.LOST)
    assert [task.node_id for task in cluster.tasks("db")] == ["n1"]


def test_a_volume_with_data_moves_into_the_pool_when_it_becomes_replicated():
    cluster = Cluster()
    cluster.create()
    cluster.deploy()
    cluster.accepted(c.SetVolumePolicy(VolumePolicy(volume="data", copies=2)))
    cluster.settle()
    cluster.accepted(c.CancelHandover("data", cluster.group.handover.since_s, "no room"))
    cluster.settle()
    assert cluster.group.handover is None
    assert "(no room)" in cluster.plan.shortages["data"]

    cluster.later_s = 60
    cluster.settle()
    cluster.hand_over()
    assert is_pooled(find_live_copy(cluster.state, "data", "n1").engine_name)
    assert (cluster.group.mirror_ids, cluster.group.handover, cluster.plan.shortages) == (["n2"], None, {})


# -- failovers


def test_the_newest_replica_is_promoted_and_the_old_data_is_retained():
    cluster = make_replicated(copies=3)
    old = find_live_copy(cluster.state, "data", "n1").engine_name
    cluster.lose_writer()
    choice = cluster.choose(n2=14, n3=12)
    assert (choice.promotion.node_id, choice.promotion.lag_s) == ("n3", 2.0)
    assert choice.promotion.most_lost_s > 1 + LEASE_S
    cluster.finish(choice)
    cluster.settle()
    assert [task.node_id for task in cluster.tasks("db")] == ["n3"]
    assert cluster.group.mirror_ids == ["n2", "n1"]
    assert [(copy.engine_name, copy.reason) for copy in cluster.state.kept_copies.values()] == [(old, "failed_over")]
    assert not cluster.state.discarded_copies


@pytest.mark.parametrize("errors_s", [{}, {"n2": 7200}, {"n2": 3e7}, {"n3": -7200}, {"n3": -3e7}])
def test_the_newest_replica_is_promoted_regardless_of_the_writers_clock(errors_s):
    cluster = make_replicated(copies=3)
    cluster.lose_writer()
    assert cluster.choose(errors_s, n2=14, n3=12).promotion.node_id == "n3"


def test_a_replica_that_lags_more_than_max_loss_needs_a_manual_promotion():
    cluster = make_replicated(max_loss_s=30)
    cluster.lose_writer()
    assert isinstance(cluster.choose(n2=40), ChosenMirror)
    assert "above max_loss (30 s)" in cluster.choose(n2=41)
    assert "node n2 does not respond" in cluster.choose()
    cluster.accepted(c.PromoteCopy("data"))
    assert isinstance(cluster.choose(n2=4000), ChosenMirror)


@pytest.mark.parametrize(
    ("image", "zones", "mirror"), [("postgres:17", "aba", "n3"), ("web", "aba", "n2"), ("web", "", "n3")]
)
def test_replicas_prefer_the_writers_architecture_and_for_a_database_even_over_zones(image, zones, mirror):
    cluster = Cluster(zones=zones)
    for node_id, name in (("n1", "x86_64"), ("n2", "aarch64"), ("n3", "amd64")):
        node = cluster.state.nodes[node_id]
        cluster.accepted(c.ReportFacts(node_id, node.boot_id, replace(node.facts, architecture=name)))
    cluster.create(copies=2)
    cluster.accepted(c.DeployApp(replace(spec("db", volumes=[VolumeMount("data", "/data")]), image=image)))
    cluster.settle()
    assert cluster.group.mirror_ids == [mirror]

    cluster.accepted(c.SetVolumePolicy(VolumePolicy(volume="data", copies=3)))
    cluster.settle()
    cluster.complete()
    assert list_handover_target_nodes(
        cluster.state, cluster.group, CoMountedVolumesCache(cluster.state).make_host_evaluator(["data"])
    ) == [
        "n3",
        "n2",
    ]
    cluster.accepted(c.BeginHandover("data", "n2", "drain"))
    assert (
        "written on amd64, and node n2 is arm64"
        in describe_move_off_draining_node(cluster.state, cluster.group).message
    )
    cluster.lose_writer()
    assert cluster.choose(n2=12, n3=12).promotion.node_id == "n3"


def report_damage(cluster, node_id):
    damage = PoolDamage(volumes={"data": DamagedVolume(files=("photo",), count=1)})
    cluster.accepted(c.ReportPool(StoragePoolReport(node_id=node_id, kind="file", damage=damage)))


def test_a_damaged_replica_is_promoted_only_on_request_and_if_none_is_intact():
    cluster = make_replicated(copies=3)
    report_damage(cluster, "n2")
    cluster.lose_writer()
    for age_s in (12, 13):
        assert cluster.choose(n2=12, n3=age_s).promotion.node_id == "n3"
    assert "the replica on node n2 is damaged" in cluster.choose(n2=12)
    cluster.accepted(c.PromoteCopy("data"))
    assert cluster.choose(n2=12, n3=4000).promotion.node_id == "n3"
    assert cluster.choose(n2=12).promotion.node_id == "n2"


def test_a_drain_prefers_an_intact_replica():
    cluster = make_replicated(copies=3)
    report_damage(cluster, "n2")
    assert list_handover_target_nodes(
        cluster.state, cluster.group, CoMountedVolumesCache(cluster.state).make_host_evaluator(["data"])
    ) == [
        "n3",
        "n2",
    ]


def test_reducing_replicas_never_leaves_only_the_damaged_one():
    cluster = make_replicated(copies=3)
    report_damage(cluster, "n2")
    cluster.accepted(c.SetVolumePolicy(VolumePolicy(volume="data", copies=2)))
    cluster.settle()
    assert cluster.group.mirror_ids == ["n3"]


def test_a_promotion_request_that_cannot_be_executed_expires():
    cluster = make_replicated()
    cluster.lose_writer()
    cluster.accepted(c.PromoteCopy("data"))
    group = cluster.group
    assert isinstance(cluster(c.DelayFailover(group.id, group.failover.id, False, "planned earlier")), Refusal)
    cluster.accepted(c.DelayFailover(group.id, group.failover.id, True, "no copy"))
    assert not cluster.group.failover.ordered


def test_an_app_with_reschedule_after_delays_the_failover_for_that_time():
    cluster = make_replicated(app={"reschedule_after": "10m"})
    cluster.lose_writer()
    assert "reschedule_after" in cluster.choose(n2=12)
    cluster.later_s = 600
    assert isinstance(cluster.choose(n2=12), ChosenMirror)


def test_a_fenced_stateful_set_replica_with_keep_lost_fails_over():
    cluster = make_replicated(app={"keep_lost": True})
    cluster.lose_writer()
    cluster.finish(cluster.choose(n2=12))
    cluster.settle()
    assert [task.node_id for task in cluster.tasks("db")] == ["n2"]


def test_an_app_that_also_writes_to_nfs_blocks_the_failover():
    cluster = make_replicated()
    cluster.accepted(c.CreateVolume(Volume(name="far", type="nfs", server="nas", path="/far", created_at_s=1.0)))
    cluster.deploy("worker", ["data", "far"])
    cluster.lose_writer()
    assert "app worker also writes to a volume on a server" in cluster.choose(n2=12)


def test_a_writer_that_returns_in_time_keeps_its_volume():
    cluster = make_replicated()
    cluster.lose_writer()
    choice = cluster.choose(n2=12)
    cluster.set_status("n1", NodeStatus.READY)
    assert isinstance(cluster.finish(choice), Refusal)
    assert "moves it without loss" in cluster(c.PromoteCopy("data")).message


def test_leases_are_granted_only_to_the_current_writer_while_it_is_not_being_replaced():
    cluster = make_replicated()
    name, leases = find_live_copy(cluster.state, "data", "n1").engine_name, WriterLeases(0.0)
    assert leases.grant(cluster.state, "n1", {name: "data", "earlier": "data"}, 5.0) == {name: LEASE_S}
    assert leases.grant(cluster.state, "n2", {name: "data"}, 6.0) == {}
    cluster.lose_writer()
    assert leases.grant(cluster.state, "n1", {name: "data"}, 7.0) == {}
    assert 5.0 + LEASE_S < leases.compute_expiry_s(cluster.group) < 6.0 + LEASE_S


def test_a_long_lease_survives_a_new_leader_a_new_group_and_a_late_report():
    cluster = make_replicated()
    late = c.ReportFence(cluster.group.id, cluster.group.epoch)
    cluster.accepted(c.ExtendLease("n1", 70.0), late)
    cluster.deploy("worker", ["data", "uploads"])
    group = cluster.group
    assert WriterLeases(100.0).compute_expiry_s(group) > 170
    cluster.accepted(c.ReportFence(group.id, group.epoch, extended_at=group.extended_at))
    assert cluster.group.lease_s == LEASE_S


def test_an_outdated_placement_command_changes_nothing():
    cluster = make_replicated()
    assert isinstance(cluster(c.ArrangeGroups("n1", {}, (GroupPlan(("data",), ("n3",)),))), Refusal)
    assert isinstance(cluster(c.ArrangeGroups("n2", {cluster.group.id: cluster.group.epoch}, ())), Refusal)


# -- any order of commands

_VOLUMES, _NODES = ("data", "wal", "uploads"), ("n1", "n2", "n3", "n4")


def make_user_command(rng, cluster):
    volume, node_id, state = rng.choice(_VOLUMES), rng.choice(_NODES), cluster.state
    mounts = [VolumeMount(name, f"/{name}") for name in rng.sample(_VOLUMES, rng.randint(1, 2))]
    status = state.nodes[node_id].status if node_id in state.nodes else NodeStatus.LOST
    other = NodeStatus.LOST if status is NodeStatus.READY else NodeStatus.READY
    copy = find_live_copy(state, volume, node_id)
    names = () if copy is None else (CopyName(volume, copy.engine_name),)
    home = state.volumes[volume].node_id if volume in state.volumes else None
    about = facts(int(node_id[1:]))
    often = [
        c.DeployApp(spec(rng.choice("ab"), volumes=mounts, mode=rng.choice(["global", *["replicated"] * 9]))),
        c.SetVolumePolicy(VolumePolicy(volume=volume, copies=rng.choice([1, 2, 2, 3]), pooled=rng.random() < 0.5)),
        c.SetNodeStatus(node_id=node_id, expected=status, status=other),
        c.SetNodeStatus(node_id=node_id, expected=status, status=NodeStatus.READY),
        c.SetMaintenance(node_id, enable=rng.random() < 0.3, drain=True),
        c.BeginHandover(volume, node_id),
        c.PromoteCopy(volume),
    ]
    seldom = [
        c.DeleteApp(rng.choice("ab")),
        c.DeleteVolume(volume, force=True),
        c.ResetVolume(volume),
        c.BindVolume(volume, home, node_id, f"e{rng.random()}"),
        c.RestoreKeptCopy(rng.choice(["", *sorted(state.kept_copies)]), volume),
        c.ReportCopies(node_id, absent=names),
        c.ReportCopies(node_id, present=names),
        c.RemoveNode(node_id, force=True),
        c.AddNode(node_id, about),
        c.StartNode(node_id, boot_id="again", facts=about),
        c.ReportPool(StoragePoolReport(node_id=node_id, problem=rng.choice(["", "", "no btrfs"]))),
        c.ExtendLease(node_id, 60.0),
    ]
    return rng.choice(often if rng.random() < 0.7 else seldom)


def make_node_command(rng, cluster, group):
    since_s, failover = group.handover.since_s if group.handover else 0.0, group.failover.id if group.failover else 0
    node_id, is_ordered = rng.choice([*group.mirror_ids, "n1"]), bool(group.failover and group.failover.ordered)
    names = {name: f"hivemind_pool-{name}-{cluster.fsm.index}" for name in group.keys}
    promotion = Promotion(former=group.writer, node_id=node_id, data_at_s=0.0, lag_s=0.0, most_lost_s=0.0)
    return rng.choice(
        [
            c.ReportMirror(group.id, group.epoch, node_id),
            c.ReportFence(group.id, group.epoch),
            c.StopForHandover(group.id, group.epoch, since_s),
            c.FinishHandover(group.id, group.epoch, since_s, names),
            c.BeginFailover(group.id, group.epoch),
            c.CancelFailover(group.id, failover),
            c.FinishFailover(group.id, failover, is_ordered, names, promotion),
        ]
    )


def check_records(before, state):
    assert dict(rebuild_indexes(state).group_by_volume) == dict(state.group_by_volume)
    for group in state.volume_groups.values():
        assert {state.volumes[name].node_id for name in group.keys} == {group.writer}
        assert len({group.writer, *group.mirror_ids}) == 1 + len(group.mirrors)
        assert not (group.handover and group.failover)
        places = {mirror_id(key, each) for key in group.keys.values() for each in (group.writer, *group.mirror_ids)}
        assert places.isdisjoint(state.mirror_discards)
    for order in state.mirror_discards.values():
        if order.id not in before.mirror_discards:
            [group] = (each for each in before.volume_groups.values() if order.key in each.keys.values())
            assert not has_lost_writer(before, group), "the mirror may have been the only data"


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(25), pytest.param(range(25, 1500), marks=pytest.mark.soak)], ids=str)
@pytest.mark.timeout(3600)
def test_records_stay_consistent_and_plans_converge_after_any_commands(seeds):
    done = Counter()
    for seed in seeds:
        rng, cluster, late = random.Random(seed), make_replicated(4), []
        for _ in range(80):
            groups = [group for _, group in sorted(cluster.state.volume_groups.items())]
            if groups and rng.random() < 0.6:
                late.append(make_node_command(rng, cluster, rng.choice(groups)))
            else:
                late.append(make_user_command(rng, cluster))
            late += plan_volume_groups(cluster.state, cluster.wall_s).commands if rng.random() < 0.2 else []
            while late and rng.random() < 0.8:
                before, command = cluster.state, late.pop(rng.randrange(len(late)))
                done[type(command)] += not isinstance(cluster(command), Refusal)
                check_records(before, cluster.state)
            if rng.random() < 0.5:
                cluster.settle()
                check_records(cluster.state, cluster.state)
    assert all(done[kind] for kind in (c.FinishHandover, c.FinishFailover, c.ArrangeGroups, c.DeleteVolume))


@pytest.mark.parametrize("flaw", ["architecture", "damage"])
def test_the_only_replica_is_not_dropped_for_a_better_node(flaw):
    cluster = Cluster()
    cluster.create(copies=2)
    cluster.accepted(c.DeployApp(replace(spec("db", volumes=[VolumeMount("data", "/data")]), image="postgres:17")))
    cluster.settle()
    cluster.complete()
    (mirror,) = cluster.group.mirror_ids
    if flaw == "damage":
        report_damage(cluster, mirror)
    else:
        for node in cluster.state.nodes.values():
            architecture = "arm64" if node.id == mirror else "amd64"
            cluster.accepted(c.ReportFacts(node.id, node.boot_id, replace(node.facts, architecture=architecture)))
    cluster.settle()
    assert cluster.group.mirror_ids == [mirror]
    cluster.accepted(c.ReportPool(StoragePoolReport(node_id=mirror, kind="file", damage=PoolDamage())))
    cluster.lose_writer()
    assert cluster.choose(**{mirror: 12}).promotion.node_id == mirror
