"""Tests draining, removing and scaling in nodes with replicated volumes."""

import pytest

from consensus import commands as c
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.volume import Volume
from consensus.model.volume_group import VolumePolicy
from consensus.outcomes import Refusal
from consensus.queries.nodes.drain import measure_drain_progress
from consensus.queries.nodes.volume_drain_blockers import list_mirror_blockers
from consensus.queries.volumes.per_replica_volumes import OWNER
from consensus.queries.volumes.volume_groups import find_volume_group
from hivemind.cloud.pools.scale_down import ScaleDownSimulation, describe_data_at_risk, explain_why_node_is_kept
from hivemind.orchestrator.apps import rolling_replacement
from tests.consensus.making import spec
from tests.hivemind.orchestrator.test_volume_groups import Cluster, make_replicated


def drain(cluster, node_id="n1", *, enable=True):
    cluster.accepted(c.SetMaintenance(node_id=node_id, enable=enable, drain=enable))
    for _ in range(3):
        cluster.accepted(*rolling_replacement.plan(cluster.state, cluster.state.apps))
        cluster.settle()


def read_drain(cluster, node_id="n1"):
    progress = measure_drain_progress(cluster.state, cluster.state.nodes[node_id])
    return [(each.app or each.volume, each.message, each.blocked, each.pinned) for each in progress.remaining]


def list_placements(cluster):
    return sorted((task.app, task.node_id, task.serving) for task in cluster.state.tasks.values())


@pytest.mark.parametrize("app", [{}, {"keep_lost": True}, {"min_available": 0}])
def test_a_replica_serves_without_a_successor_until_the_move_stops_it(app):
    cluster = make_replicated(app=app)
    drain(cluster)
    assert list_placements(cluster) == [("db", "n1", True)]
    assert read_drain(cluster) == [("db", "volume data moves to node n2: the latest changes are being copied", 0, 0)]
    cluster.hand_over()
    assert list_placements(cluster) == [("db", "n2", True)]
    assert read_drain(cluster) == []
    assert [hold.message for hold in list_mirror_blockers(cluster.state, "n1")] == [
        "the replica of volume data stays until the one on node n3 is complete"
    ]
    cluster.complete()
    assert cluster.group.mirror_ids == ["n3"]


def test_a_drain_waits_for_the_volume_of_a_stopped_app():
    cluster = make_replicated(app={"replicas": 0})
    drain(cluster)
    assert [name for name, *_ in read_drain(cluster)] == ["data"]
    cluster.hand_over()
    assert read_drain(cluster) == []


def test_an_unreplicated_volume_is_not_moved():
    cluster = Cluster()
    cluster.create(pooled=True)
    cluster.deploy()
    drain(cluster)
    ((_, message, _, pinned),) = read_drain(cluster)
    assert pinned
    assert "`hivemind volume move data NODE -n default`" in message
    cluster.accepted(c.BeginHandover("data", "n3"))
    assert read_drain(cluster) == [("db", "volume data moves to node n3: all its data is being copied", 0, 0)]
    cluster.hand_over()
    assert list_placements(cluster) == [("db", "n3", True)]


def test_a_drain_reports_why_no_move_starts_and_can_target_a_node_without_a_replica():
    cluster = make_replicated(app={"cpu": 4})
    cluster.deploy("big", volumes=(), replicas=2, cpu=4)
    on_n3 = next(task for task in cluster.state.tasks.values() if task.node_id == "n3")
    drain(cluster)
    ((_, message, blocked, pinned),) = read_drain(cluster)
    assert message.startswith("volume data stays for now: db cannot run on node n2: ")
    assert blocked
    assert not pinned
    assert ("db", "n1", True) in list_placements(cluster)
    cluster.accepted(c.RemoveTasks([on_n3.id]), c.ScaleApp("big", 1))
    cluster.settle()
    assert cluster.group.handover.to == "n3"


def test_a_repeated_drain_starts_a_new_move_without_delay():
    cluster = make_replicated()
    drain(cluster)
    drain(cluster, enable=False)
    assert (cluster.group.handover, cluster.group.setback) == (None, None)
    drain(cluster)
    assert cluster.group.handover.to == "n2"


def test_a_drain_moves_one_replica_at_a_time_if_min_available_requires_it():
    cluster = Cluster()
    for name in ("data-1", "data-2"):
        volume = Volume(name=name, node_id="n1", labels={OWNER: "db"}, created_at_s=1.0)
        cluster.accepted(c.CreateVolume(volume, policy=VolumePolicy(volume="", copies=2)))
    cluster.accepted(
        c.DeployApp(spec("db", replicas=2, min_available=1, volumes=[VolumeMount("data", "/d", per_replica=True)]))
    )
    cluster.settle()
    drain(cluster)
    first, second = sorted(cluster.state.volume_groups.values(), key=lambda group: group.handover is None)
    assert first.handover is not None
    assert second.handover is None
    assert "min_available (1)" in second.setback.problem
    names = {first.volumes[0]: "hivemind_pool-moved"}
    cluster.accepted(c.StopForHandover(first.id, first.epoch, first.handover.since_s))
    cluster.settle()
    assert find_volume_group(cluster.state, second.volumes[0]).handover is None
    cluster.accepted(c.FinishHandover(first.id, first.epoch, first.handover.since_s, names))
    cluster.settle()
    assert find_volume_group(cluster.state, second.volumes[0]).handover is not None


def test_a_not_yet_replicated_volume_blocks_the_drain():
    cluster = Cluster()
    cluster.create()
    cluster.deploy(replicas=0)
    cluster.accepted(c.SetMaintenance(node_id="n1", enable=True, drain=True))
    cluster.accepted(c.SetVolumePolicy(VolumePolicy(volume="data", copies=2)))
    cluster.settle()
    ((name, message, _, pinned),) = read_drain(cluster)
    assert name == "data"
    assert pinned
    assert "`hivemind node activate n1`" in message


def test_a_node_with_the_only_data_is_removed_only_by_force():
    cluster = make_replicated(app={"replicas": 0})
    assert "still writes volume 'data'" in cluster(c.RemoveNode("n1")).message
    cluster.lose_writer()
    assert "may be the newest data of volume data" in cluster(c.RemoveNode("n2")).message
    assert describe_data_at_risk(cluster.state, "n2") == "it has a replica of volume data, whose writer is lost"
    cluster.accepted(c.SetMaintenance(node_id="n2", enable=True, drain=True))
    assert [(name, blocked) for name, _, blocked, _ in read_drain(cluster, "n2")] == [("data", True)]
    assert not isinstance(cluster(c.RemoveNode("n3")), Refusal)
    assert not isinstance(cluster(c.RemoveNode("n2", force=True)), Refusal)


@pytest.mark.parametrize("node_id", ["n1", "n2"], ids=["writer", "mirror"])
def test_a_scale_in_removes_a_node_only_if_as_many_complete_replicas_remain(node_id):
    def explain(cluster, leaving=()):
        return explain_why_node_is_kept(cluster.state, cluster.state.nodes[node_id], leaving)

    cluster = make_replicated()
    assert explain(cluster) == ""
    rest = ScaleDownSimulation(cluster.state, {}, cluster.wall_s)
    assert rest.try_remove_node(node_id)
    assert not any(rest.try_remove_node(other) for other in cluster.state.nodes if other != node_id)
    assert explain(cluster, ["n3"]) == "no other node can take its replica of volume data"
    assert explain(make_replicated(copies=3)) == "no other node can take its replica of volume data"
    cluster.accepted(c.ReportMirror(cluster.group.id, cluster.group.epoch, "n2", current=False))
    assert explain(cluster) == "the replicas of volume data are incomplete, or are being moved"


def test_a_scale_in_keeps_a_writer_whose_app_fits_nowhere_else_or_that_is_lost():
    cluster = make_replicated(app={"cpu": 4})
    cluster.deploy("big", volumes=(), replicas=2, cpu=4)
    assert not ScaleDownSimulation(cluster.state, {}, cluster.wall_s).try_remove_node("n1")
    cluster.set_status("n1", NodeStatus.LOST)
    assert describe_data_at_risk(cluster.state, "n1") == "it has the data of volume data"
