"""Tests replicated volumes combined with anonymous volumes, global apps, snapshots and drained nodes."""

import pytest

from consensus import commands as c
from consensus.model.deployment import Change
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.volume import Volume
from consensus.outcomes import Refusal
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import find_volume_group
from hivemind.orchestrator.apps import global_apps, replicas
from hivemind.orchestrator.volumes.failover import choose_mirror_to_promote
from hivemind.orchestrator.volumes.writer_leases import WriterLeases
from runtime.volumes.mirrors.services import MirrorStatus
from tests.consensus.making import spec
from tests.hivemind.orchestrator.test_volume_drains import drain, list_placements, read_drain
from tests.hivemind.orchestrator.test_volume_groups import Cluster, make_replicated


class OneGroup(Cluster):
    @property
    def group(self):
        return next(iter(self.state.volume_groups.values()), None)

    def claim(self, app="db"):
        for task in self.tasks(app):
            self.accepted(c.ClaimAnonymousVolumes(task.node_id, task.id, "", ["/data"]))


def make_anonymous():
    cluster = OneGroup()
    cluster.accepted(c.SetSetting("volumes.copies", 2))
    cluster.deploy(volumes=[])
    cluster.claim()
    cluster.settle()
    cluster.complete()
    return cluster


def deploy_globally(cluster, volumes):
    cluster.accepted(c.DeployApp(spec("agent", mode="global", volumes=[VolumeMount(each, "/v") for each in volumes])))
    cluster.accepted(*global_apps.plan_global_app_nodes(cluster.state, cluster.state.apps))
    cluster.settle()
    assert len(cluster.tasks("agent")) == 3


def stop_for_handover(cluster):
    group = cluster.group
    cluster.accepted(c.StopForHandover(group.id, group.epoch, group.handover.since_s))


# -- anonymous volumes


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_replica_waits_for_the_copy_of_its_anonymous_volume(is_removed):
    cluster = make_anonymous()
    volumes, writer, [mirror] = cluster.group.volumes, cluster.group.writer, cluster.group.mirror_ids
    cluster.lose_writer()
    cluster.accepted(*[c.RemoveNode(writer, force=True)] * is_removed)
    cluster.settle()
    assert {task.node_id for task in cluster.tasks("db")} == ({None} if is_removed else {None, writer})
    cluster.finish(cluster.choose(**{mirror: 12}))
    cluster.settle()
    cluster.claim()
    assert list_placements(cluster) == [("db", mirror, True)]
    assert sorted(cluster.state.volumes) == volumes


def test_a_replica_that_claims_its_anonymous_volume_late_does_not_block_the_move():
    cluster = make_anonymous()
    cluster.accepted(c.RemoveTasks([task.id for task in cluster.tasks("db")]))
    cluster.settle()
    cluster.accepted(c.BeginHandover(cluster.group.volumes[0], cluster.group.mirror_ids[0]))
    stop_for_handover(cluster)
    cluster.claim()
    cluster.settle()
    assert list_placements(cluster) == [("db", None, False)]


# -- global apps


@pytest.mark.parametrize("volumes", [["cache"], []], ids=["named", "anonymous"])
def test_the_default_policy_does_not_replicate_the_data_of_a_global_app(volumes):
    cluster = OneGroup()
    cluster.accepted(c.SetSetting("volumes.copies", 2))
    deploy_globally(cluster, volumes)
    if not volumes:
        cluster.claim("agent")
        cluster.settle()
    assert cluster.state.volumes
    assert (cluster.group, cluster.plan.shortages) == (None, {})


def test_a_global_apps_data_replaces_another_nodes_data_only_on_request():
    cluster = make_replicated()
    deploy_globally(cluster, ["data"])
    cluster.accepted(c.ClaimCopy("data", "n2", ""))
    cluster.settle()
    own = find_live_copy(cluster.state, "data", "n2").engine_name
    assert (cluster.group.fence, cluster.group.mirror_ids) == ("off", ["n2"])
    assert "global app" in cluster(c.BeginHandover("data", "n2")).message
    drain(cluster)
    assert cluster.group.handover is None
    assert "global app" in cluster.group.setback.problem

    cluster.lose_writer()
    assert "global app" in cluster.choose(n2=12)
    cluster.accepted(c.PromoteCopy("data"))
    cluster.finish(cluster.choose(n2=12))
    assert own in {copy.engine_name for copy in cluster.state.kept_copies.values()}
    assert not [task for task in cluster.tasks("agent") if task.node_id == "n2" and task.wanted]


def test_a_global_apps_data_on_the_replica_node_blocks_the_failover():
    cluster = make_replicated()
    cluster.lose_writer()
    choice = cluster.choose(n2=12)
    cluster.accepted(c.DeployApp(spec("agent", mode="global", volumes=[VolumeMount("data", "/v")])))
    cluster.accepted(*global_apps.plan_global_app_nodes(cluster.state, cluster.state.apps))
    cluster.settle()
    cluster.accepted(c.ClaimCopy("data", "n2", ""))
    assert isinstance(cluster.finish(choice), Refusal)
    assert "global app" in cluster.choose(n2=12)


# -- other volumes of the same app


def test_an_app_that_needs_a_directory_of_its_node_does_not_fail_over_automatically():
    cluster = Cluster()
    cluster.create(copies=2)
    cluster.accepted(c.CreateVolume(Volume(name="etc", type="hostpath", path="/srv", node_id="n1", created_at_s=1.0)))
    cluster.deploy(volumes=["data", "etc"])
    assert (cluster.group.fence, cluster.group.unfenced) == ("off", "volume etc is a directory of node n1")


def test_merged_groups_keep_their_replicas_until_one_has_all_volumes():
    cluster = make_replicated()
    cluster.create("uploads", copies=2)
    cluster.deploy("web", ["uploads"])
    other = find_volume_group(cluster.state, "uploads")
    assert (cluster.group.mirror_ids, other.mirror_ids) == (["n2"], ["n3"])
    cluster.accepted(c.ReportMirror(other.id, other.epoch, "n3"))
    cluster.deploy("worker", ["data", "uploads"])
    assert not cluster.state.mirror_discards
    cluster.complete()
    assert len(cluster.group.mirrors) == 1


def test_a_volume_that_no_replica_has_yet_can_be_abandoned_to_promote_the_others():
    cluster = make_replicated()
    cluster.deploy("worker", ["data", "uploads"])
    cluster.lose_writer()
    cluster.settle()
    answers = {"n2": {cluster.group.keys["data"]: MirrorStatus(round="r", epoch=1, data_at_s=1e9, age_s=12)}}

    def choose():
        return choose_mirror_to_promote(
            cluster.state, cluster.group, answers, WriterLeases(0.0), asked_s=11, wall_s=0, can_run=bool
        )

    assert "node n2 lacks volume uploads" in choose()
    assert "`hivemind volume reset uploads" in choose()
    cluster.accepted(c.ResetVolume("uploads"), c.PromoteCopy("data"))
    cluster.finish(choose())
    cluster.settle()
    assert list_placements(cluster) == [("db", "n2", True), ("worker", "n2", True)]


def test_an_automatic_snapshot_leaves_its_group_when_its_node_is_removed():
    cluster = make_replicated()
    cluster.accepted(c.CreateDeployment(app="db", change=Change(image="db:2"), execute=True))
    [due] = cluster.state.update_snapshots["data"].snapshots
    cluster.accepted(c.RecordUpdateSnapshot("data", due.name, "n1", "hivemind_pool-before"))
    mounts = [VolumeMount("data", "/data"), VolumeMount(due.name, "/before", read_only=True)]
    cluster.accepted(c.DeployApp(spec("repair", volumes=mounts)))
    cluster.settle()
    assert due.name in cluster.group.keys
    cluster.complete()
    cluster.lose_writer()
    cluster.accepted(c.DeleteApp("repair"), c.RemoveNode("n1", force=True))
    assert due.name not in cluster.state.volumes
    assert cluster.group.volumes == ["data"]


# -- placement


def test_a_placement_from_before_a_move_does_not_start_the_app_on_an_empty_volume():
    cluster = make_replicated(app={"replicas": 0})
    cluster.accepted(c.BeginHandover("data", "n2"))
    cluster.hand_over()
    cluster.accepted(c.ScaleApp("db", 1))
    cluster.accepted(*replicas.plan(cluster.state, cluster.state.apps))
    [task] = cluster.tasks("db")
    cluster.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]))
    assert cluster.tasks("db")[0].node_id is None


@pytest.mark.parametrize("nodes", [2, 3])
def test_the_app_starts_again_on_its_drained_node_if_the_target_is_lost_at_the_last_moment(nodes):
    cluster = make_replicated(nodes)
    drain(cluster)
    stop_for_handover(cluster)
    cluster.settle()
    cluster.set_status("n2", NodeStatus.LOST)
    [task] = cluster.tasks("db")
    drain(cluster)
    assert [(each.id, each.node_id, each.serving) for each in cluster.tasks("db")] == [(task.id, "n1", True)]
    assert [name for name, *_ in read_drain(cluster)] == ["db"]


def test_the_app_starts_again_on_its_node_in_maintenance_if_its_move_is_abandoned():
    cluster = Cluster()
    cluster.create(pooled=True)
    cluster.deploy()
    cluster.accepted(c.SetMaintenance("n1", enable=True, drain=False), c.BeginHandover("data", "n2"))
    stop_for_handover(cluster)
    cluster.settle()
    cluster.accepted(c.CancelHandover("data", cluster.group.handover.since_s, "no room"))
    cluster.settle()
    assert list_placements(cluster) == [("db", "n1", True)]
