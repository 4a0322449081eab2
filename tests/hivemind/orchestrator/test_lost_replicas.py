"""Tests that a replica on a lost node is kept until its successor serves, because only the daemon may be down."""

import pytest

from consensus import commands as c
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.volume_copies import FoundCopy
from consensus.model.volume_group import LEASE_S
from consensus.queries.backups.lost_data import list_usable_kept_copies
from consensus.queries.nodes.drain import count_serving_replicas
from hivemind.orchestrator.apps import replicas
from hivemind.orchestrator.nodes import rescheduling
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.volumes.failover import describe_blocked_failover
from tests.consensus.making import running, spec
from tests.hivemind.orchestrator.test_volume_groups import Cluster, make_replicated

TIED = {
    "volume": {"volumes": [VolumeMount("data", "/data")]},
    "read-only volume": {"volumes": [VolumeMount("data", "/data", read_only=True)]},
    "affinity": {"node_affinity": "node.id=n1"},
    "no room elsewhere": {"node_affinity": "node.id notin (n3)", "cpu": 5.0},
}


def set_status(cluster, node_id, status):
    """Only the leader acts, so no successor starts."""
    cluster.accepted(c.SetNodeStatus(node_id=node_id, expected=cluster.state.nodes[node_id].status, status=status))
    for _ in range(3):
        cluster.accepted(*rescheduling.plan(cluster.state, cluster.wall_s))
        cluster.accepted(*replicas.plan(cluster.state, cluster.state.apps))
        cluster.accepted(*placement.plan(cluster.state, NodeLoadAndCoordinates()))


def deploy(cluster, **more):
    cluster.accepted(c.DeployApp(spec("web", **more)))
    cluster.settle()
    (task,) = cluster.tasks()
    return task


@pytest.mark.parametrize("tie", TIED)
def test_a_replica_that_can_run_nowhere_else_waits_and_is_adopted(tie):
    cluster = Cluster()
    cluster.accepted(c.DeployApp(spec("other", cpu=5.0, node_affinity="node.id=n2")))
    cluster.settle()
    task = deploy(cluster, **TIED[tie])
    cluster.later_s = 86400.0
    cluster.set_status(task.node_id, NodeStatus.LOST)
    assert not count_serving_replicas(cluster.state, cluster.state.apps["web"])
    cluster.set_status(task.node_id, NodeStatus.READY)
    assert cluster.tasks() == [task]


def test_a_successor_is_placed_at_once_and_ends_the_lost_replica_when_it_serves():
    cluster = Cluster()
    task = deploy(cluster)
    set_status(cluster, task.node_id, NodeStatus.LOST)
    (successor,) = (each for each in cluster.tasks() if each.id != task.id)
    assert successor.node_id not in (None, task.node_id)
    assert cluster.state.tasks[task.id].wanted
    cluster.report(running(), successor.id)
    cluster.settle()
    assert [each.id for each in cluster.tasks()] == [successor.id]


def test_a_node_that_returns_before_the_successor_serves_keeps_its_container():
    cluster = Cluster()
    task = deploy(cluster)
    set_status(cluster, task.node_id, NodeStatus.LOST)
    set_status(cluster, task.node_id, NodeStatus.READY)
    cluster.settle()
    assert cluster.tasks() == [task]


def test_users_are_warned_that_the_app_would_not_fit_and_the_volume_moves_to_a_node_with_capacity():
    cluster = make_replicated(app={"cpu": 5.0})
    (mirror,) = cluster.group.mirror_ids
    (spare,) = cluster.state.nodes.keys() - {"n1", mirror}
    for node_id in (mirror, spare):
        assert not cluster.group.no_room
        cluster.accepted(c.DeployApp(spec(f"on-{node_id}", cpu=5.0, node_affinity=f"node.id={node_id}")))
        cluster.settle()
    assert cluster.group.no_room

    cluster.accepted(c.DeleteApp(f"on-{spare}"))
    cluster.lose_writer()
    cluster.finish(cluster.choose(**{mirror: LEASE_S + 2}))
    cluster.settle()
    assert (cluster.group.writer, cluster.group.handover.to) == (mirror, spare)


def test_without_a_complete_replica_the_alert_points_to_the_retained_data():
    cluster = make_replicated()
    (mirror,) = cluster.group.mirror_ids
    cluster.lose_writer()
    cluster.finish(cluster.choose(**{mirror: LEASE_S + 2}))
    cluster.set_status("n1", NodeStatus.READY)
    (kept,) = cluster.state.kept_copies.values()
    found = FoundCopy(volume="data", namespace="default", engine_name=kept.engine_name, reason=kept.reason)
    cluster.accepted(c.ReportCopies("n1", found=(found,)))
    cluster.lose_writer()
    group = cluster.group
    cluster.accepted(c.DelayFailover(group.id, group.failover.id, False, cluster.choose(), lacks_copy=True))

    advice = describe_blocked_failover(cluster.state, cluster.group, cluster.group.failover)
    assert "promote" not in advice
    assert "`hivemind stack recover default`" in advice
    assert [each.id for each in list_usable_kept_copies(cluster.state, cluster.state.volumes["data"])] == [kept.id]
    for command in (c.StopApp("db"), c.RestoreKeptCopy(kept.id, "data"), c.StartApp("db")):
        cluster.accepted(command)
        cluster.settle()
    assert [(task.node_id, task.serving) for task in cluster.tasks("db")] == [("n1", True)]
