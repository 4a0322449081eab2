"""Tests that volumes are in their final location before the first container starts, and that no move stops a replica
that was never ready.
"""

from itertools import product

import pytest
from msgspec.structs import replace

from api.views.replication_progress import make_replication_progress
from consensus import commands as c
from consensus.log.feature_levels import HOST_PATH_HOMES
from consensus.model.app_spec import Port
from consensus.model.deployment import Change, DeploymentStatus
from consensus.model.mounts import BindMount, VolumeMount
from consensus.model.node import HostPort, Taint
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.model.task_wait_reasons import AwaitsMove
from consensus.model.volume import Volume
from consensus.model.volume_copies import CopyName, is_pooled
from consensus.model.volume_group import StoragePoolReport, VolumePolicy
from consensus.outcomes import Refusal
from consensus.queries.nodes.drain import measure_drain_progress
from consensus.queries.rollouts.rollout_deadline import is_deadline_suspended
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import list_placed_group_tasks
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.reconciler_stages import ReconcilerStages
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.volumes.group_planning import plan_volume_groups
from tests.consensus.making import Feed, running, spec
from tests.hivemind.reboots.test_stages import begin_reboot, decide_next_stage

NOT_READY = {
    "assigned": TaskStatus(state=TaskState.ASSIGNED),
    "starting": running(health=Health.STARTING),
    "unhealthy": running(health=Health.UNHEALTHY),
}


class Cluster(Feed):
    """The leader's planners, and nodes that do what they are told, except for starting containers and moving data."""

    def __init__(self, **settings):
        super().__init__(**settings)
        for name in self.add_nodes(3, cpu=1.0):
            self.accepted(c.ReportPool(StoragePoolReport(node_id=name, kind="file")))
        self._plans = ReconcilerStages(None, OrchestratorConfig(), NodeLoadAndCoordinates, self.state)

    def create(self, name, *, node_id=None, **policy):
        volume = Volume(name=name, node_id=node_id, created_at_s=1.0)
        self.accepted(c.CreateVolume(volume, policy=VolumePolicy(volume="", **policy) if policy else None))

    def fill(self, name):
        """Give a volume data outside of the pool, as a deploy does with a folder."""
        self.create(name)
        self.accepted(c.BindVolume(name, None, "n1", f"hivemind-{name}"))

    def settle(self):
        for _ in range(30):
            before, wall_s = self.fsm.index, 1000.0 + self.fsm.index
            self._plans.mark_apps_changed(set(self.state.apps))
            for stage in self._plans.list_stages(is_calm=True):
                if (job := stage(self.state, wall_s, wall_s)) is not None:
                    self.accepted(*job.make())
            self.accepted(*plan_volume_groups(self.state, wall_s).commands)
            for task in [each for each in self.state.tasks.values() if each.node_id]:
                if not task.wanted:
                    self.accepted(c.ReportTasks(task.node_id, [], removed=[task.id]))
                for mount in self.state.resolve_task_spec(task).all_volume_mounts if task.wanted else ():
                    copy = find_live_copy(self.state, mount.name, task.node_id)
                    if copy is not None and copy.status == "new":
                        self.accepted(c.ReportCopies(task.node_id, present=(CopyName(copy.volume, copy.engine_name),)))
            if self.fsm.index == before:
                return
        raise AssertionError("the plans do not end")

    def list_moving(self):
        return [group for group in self.state.volume_groups.values() if group.handover is not None]

    def stop_for_moves(self):
        outcomes = [self(c.StopForHandover(each.id, each.epoch, each.handover.since_s)) for each in self.list_moving()]
        self.settle()
        return [each.message for each in outcomes if isinstance(each, Refusal)]

    def finish_moves(self):
        assert not self.stop_for_moves()
        for group in self.list_moving():
            assert not list_placed_group_tasks(self.state, group)
            names = {name: f"hivemind_pool-{name}-{self.fsm.index}" for name in group.volumes}
            self.accepted(c.FinishHandover(group.id, group.epoch, group.handover.since_s, names))
        self.settle()

    def is_in_pool(self, name):
        return is_pooled(find_live_copy(self.state, name, self.state.volumes[name].node_id).engine_name)


def make_spec_with_volumes(*volumes, name="db", **fields):
    return spec(name, volumes=[VolumeMount(each, f"/{each}") for each in volumes], **fields)


# -- placement

REASONS = {
    "a database": ({}, None, {"database": "postgres"}),
    "copies of the other volume": ({"copies": 2}, None, {}),
    "its own copies": ({}, {"copies": 2}, {}),
    "its own pool setting": ({}, {"pooled": True}, {}),
    "a global app": ({}, {"pooled": True}, {"mode": "global"}),
}


@pytest.mark.parametrize(("reason", "is_filled"), list(product(REASONS, (True, False))))
def test_no_container_starts_before_its_volumes_are_in_the_pool(reason, is_filled):
    of_data, of_folder, fields = REASONS[reason]
    cluster = Cluster()
    cluster.fill("init") if is_filled else cluster.create("init", node_id="n1")
    cluster.create("data", **of_data)
    if of_folder is not None:
        cluster.accepted(c.SetVolumePolicy(VolumePolicy(volume="init", **of_folder)))
    cluster.accepted(c.DeployApp(make_spec_with_volumes("data", "init", **fields)))
    if "mode" not in fields:
        cluster.accepted(c.DeployApp(make_spec_with_volumes("data", name="exporter")))
    cluster.settle()
    if is_filled:
        assert {(task.node_id, task.wait) for task in cluster.state.tasks.values()} == {(None, AwaitsMove("init"))}
        assert is_deadline_suspended(cluster.state, cluster.state.apps["db"], []), "the copying uses up no deadline"
        cluster.finish_moves()
    assert all(task.node_id for task in cluster.state.tasks.values())
    assert cluster.is_in_pool("init")
    assert not cluster.list_moving()


def test_a_first_start_does_not_wait_for_a_move_that_has_failed():
    cluster = Cluster()
    cluster.fill("init")
    cluster.accepted(c.DeployApp(make_spec_with_volumes("init", database="postgres")))
    cluster.settle()
    (group,) = cluster.list_moving()
    cluster.accepted(c.CancelHandover("init", group.handover.since_s, "the disk is full"))
    cluster.settle()
    assert [task.node_id for task in cluster.tasks("db")] == ["n1"]


def test_an_anonymous_volume_is_created_in_the_pool_of_its_replicated_companion():
    cluster = Cluster()
    cluster.create("data", copies=2)
    cluster.accepted(c.DeployApp(make_spec_with_volumes("data")))
    cluster.settle()
    (task,) = cluster.tasks("db")
    cluster.accepted(c.ClaimAnonymousVolumes(task.node_id, task.id, "", ["/data/configdb"]))
    assert [cluster.is_in_pool(name) for name in cluster.state.volumes] == [True, True]


def start_serving(cluster, app):
    cluster.accepted(c.DeployApp(app))
    cluster.settle()
    cluster.report(running(), *(task.id for task in cluster.tasks("db")))


def test_a_replica_of_a_running_app_does_not_wait_for_the_copying():
    cluster = Cluster()
    start_serving(cluster, make_spec_with_volumes("data"))
    cluster.accepted(c.RemoveTasks([cluster.tasks("db")[0].id]))
    cluster.accepted(c.SetVolumePolicy(VolumePolicy(volume="data", pooled=True)))
    cluster.settle()
    assert cluster.list_moving()
    assert [task.node_id for task in cluster.tasks("db")] == [cluster.state.volumes["data"].node_id]


def update(cluster, app):
    cluster.accepted(c.CreateDeployment("db", Change(spec=app), execute=True))
    cluster.settle()


@pytest.mark.parametrize("before", [(), ("data",)])
def test_an_update_that_adds_a_folder_starts_once_that_is_in_the_pool(before):
    cluster = Cluster()
    cluster.create("data", node_id="n1", copies=2)
    start_serving(cluster, make_spec_with_volumes(*before))
    cluster.fill("init")
    update(cluster, make_spec_with_volumes("data", "init"))
    assert [task.serving for task in cluster.tasks("db") if task.node_id] == [True]
    cluster.finish_moves()
    assert cluster.is_in_pool("init")
    assert cluster.state.find_active_deployment(cluster.state.apps["db"]).status is DeploymentStatus.IN_PROGRESS
    assert any(task.node_id and len(cluster.state.resolve_task_spec(task).volumes) == 2 for task in cluster.tasks("db"))


# -- moves


def drain(cluster, node_id):
    cluster.accepted(c.SetMaintenance(node_id=node_id, enable=True, drain=True))


def taint(cluster, node_id):
    cluster.accepted(c.LabelNode(node_id, {}, [Taint("repair", effect="NoExecute")]))


def take_port(cluster, node_id):
    cluster.accepted(c.ReportPorts(node_id, f"{node_id}-1", (HostPort(5432),)))


def preempt(cluster, node_id):
    cluster.accepted(
        c.DeployApp(spec("vip", cpu=1, priority_class="high-priority", node_affinity=f"node.id == {node_id}"))
    )


def move_volume(cluster, node_id):
    cluster.accepted(c.BeginHandover("data", "n2" if node_id == "n1" else "n1"))


def pool_volume(cluster, node_id):
    cluster.accepted(c.SetVolumePolicy(VolumePolicy(volume="data", pooled=True)))


HOST_PATH = {"binds": [BindMount(host_path="/srv/db", mount_path="/data")]}
LOCAL = {"volumes": [VolumeMount("data", "/data")]}
MOVES = {
    "drain": (drain, {}, HOST_PATH),
    "drain of a replicated volume": (drain, {"copies": 2}, LOCAL),
    "drain of a global app": (drain, {}, {**LOCAL, "mode": "global"}),
    "taint": (taint, {}, HOST_PATH),
    "taint of a global app": (taint, {}, {**LOCAL, "mode": "global"}),
    "taken port": (take_port, {}, {**HOST_PATH, "ports": [Port(5432, host_port=5432)]}),
    "preemption": (preempt, {}, {**LOCAL, "cpu": 1}),
    "volume move": (move_volume, {"pooled": True}, LOCAL),
    "pool move": (pool_volume, {}, LOCAL),
}


def trigger_move(move, status, **settings):
    """Return the cluster after the cause of a move, and the id of the replica that the move is to stop."""
    cause, policy, fields = MOVES[move]
    cluster = Cluster(**settings)
    for node_id in cluster.state.nodes:
        # A network file system, so that the replica can move at all.
        kinds = {"/srv/db": "homeless"} if cluster.state.feature_level >= HOST_PATH_HOMES else {}
        cluster.accepted(c.ReportPaths(node_id, f"{node_id}-1", {"/srv/db": True}, kinds))
    cluster.create("data", **policy)
    cluster.accepted(c.DeployApp(spec("db", **fields)))
    cluster.settle()
    task = cluster.tasks("db")[0]
    cluster.report(status, task.id)
    cause(cluster, task.node_id)
    cluster.settle()
    cluster.stop_for_moves()
    return cluster, task.id


def is_stopped(cluster, task_id):
    """Let the replica's successors start, and return whether it is gone then."""
    for _ in range(2):
        cluster.settle()
        cluster.stop_for_moves()
        cluster.report(running(), *(task.id for task in cluster.tasks("db") if task.node_id and task.id != task_id))
    return task_id not in cluster.state.tasks


@pytest.mark.parametrize(("move", "status"), list(product(MOVES, NOT_READY)))
def test_a_move_waits_until_the_replica_has_been_ready(move, status):
    cluster, task_id = trigger_move(move, NOT_READY[status])
    assert not is_stopped(cluster, task_id)
    cluster.report(running(), task_id)
    assert is_stopped(cluster, task_id)


@pytest.mark.parametrize("move", MOVES)
def test_a_replica_that_has_failed_delays_no_move(move):
    assert is_stopped(*trigger_move(move, TaskStatus(state=TaskState.FAILED, exit_code=1)))


@pytest.mark.parametrize("move", ["drain", "pool move"])
def test_moves_do_not_wait_for_readiness_below_feature_level_7(move):
    assert is_stopped(*trigger_move(move, NOT_READY["starting"], level=6))


@pytest.mark.parametrize(
    ("fields", "waits"),
    [
        ({"database": "postgres"}, True),
        ({"database": "postgres", "args": ["-c", "listen_addresses="]}, False),
        ({}, False),
    ],
)
def test_a_move_waits_until_a_healthy_managed_database_has_accepted_connections(fields, waits):
    cluster = Cluster()
    cluster.create("data", copies=2)
    cluster.accepted(c.DeployApp(make_spec_with_volumes("data", **fields)))
    cluster.settle()
    (task,) = cluster.tasks("db")
    cluster.report(replace(running(), ports=()), task.id)
    drain(cluster, task.node_id)
    assert is_stopped(cluster, task.id) is not waits
    if waits:
        cluster.report(replace(running(), ports=(5432,)), task.id)
        assert is_stopped(cluster, task.id)


def test_a_replica_without_data_delays_no_drain():
    cluster = Cluster()
    cluster.accepted(c.DeployApp(spec("db")))
    cluster.settle()
    (task,) = cluster.tasks("db")
    drain(cluster, task.node_id)
    assert is_stopped(cluster, task.id)


@pytest.mark.parametrize(
    ("move", "status"), list(product(["drain", "drain of a replicated volume"], ["starting", "unhealthy"]))
)
def test_a_drain_says_what_it_waits_for(move, status):
    cluster, task_id = trigger_move(move, NOT_READY[status])
    state = cluster.state
    (remaining,) = measure_drain_progress(state, state.nodes[state.tasks[task_id].node_id]).remaining
    assert "db-1 has never been ready and may be initializing its data; `hivemind stop db" in remaining.message
    assert remaining.blocked is (status == "unhealthy")


def test_an_update_repairs_a_replica_for_which_a_move_waits():
    cluster = Cluster()
    cluster.accepted(c.DeployApp(make_spec_with_volumes("data")))
    cluster.settle()
    (task,) = cluster.tasks("db")
    cluster.report(NOT_READY["unhealthy"], task.id)
    cluster.accepted(c.CreateDeployment("db", Change(image="fixed"), execute=True))
    pool_volume(cluster, task.node_id)
    cluster.settle()
    assert "has never been ready" in make_replication_progress(cluster.state, cluster.state.volumes["data"], []).message
    assert [cluster.state.resolve_task_spec(each).image for each in cluster.tasks("db") if each.node_id] == [
        "busybox",
        "fixed",
    ]


def test_a_shutdown_hands_the_volume_over_anyway():
    cluster, _ = trigger_move("pool move", running())
    cluster.finish_moves()
    (task,) = cluster.tasks("db")
    assert cluster.state.is_task_initializing_data(task)
    cluster.accepted(c.BeginHandover("data", "n2" if task.node_id == "n1" else "n1", "shutdown"))
    assert not cluster.stop_for_moves()


@pytest.mark.parametrize("status", ["starting", "unhealthy"])
def test_a_reboot_waits_although_downtime_is_accepted(status):
    cluster = Cluster()
    cluster.create("data", node_id="n1")
    cluster.accepted(c.DeployApp(make_spec_with_volumes("data")))
    cluster.settle()
    (task,) = cluster.tasks("db")
    cluster.report(NOT_READY[status], task.id)
    begin_reboot(cluster, accept_gap=True)
    assert "has never been ready" in str(decide_next_stage(cluster))
    cluster.report(running(), task.id)
    cluster.settle()
    assert isinstance(decide_next_stage(cluster), c.AdvanceReboot)
