"""Tests the recovery point taken before a stack deploy, and which one a rollback with data restores."""

import random

import pytest

from consensus import commands as c
from consensus.model.app_spec import STACK_LABEL
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import DeployFailure, DeploySource, ObjectChange, StackDeploy
from consensus.model.stack_deploy import StackDeployStatus as Status
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.model.volume_copies import make_unique_engine_name
from consensus.outcomes import Refusal
from consensus.queries.backups import deploy_recovery_points
from consensus.queries.deploys.stack_deploys import find_newest_deploy
from consensus.queries.stacks.restore_progress import SYSTEM
from hivemind.orchestrator.stacks.stack_deploys import make_rollback_or_fail_command
from tests.consensus.apply.test_pre_update_snapshot import Site
from tests.consensus.making import spec

STACK = "default"
LABELS = {STACK_LABEL: STACK}


def begin_deploy(feed, image, kind="files", fields=("image",)):
    """Update `web` in a deploy of the stack, and return the id of its new replica."""
    last = find_newest_deploy(feed.state, STACK)
    row = StackDeploy(
        stack=STACK,
        number=last.number + 1 if last else 1,
        author=SYSTEM,
        source=DeploySource(kind=kind),
        checkpoint="previous",
        changes=(ObjectChange(kind="app", name="web", change="update", fields=fields),),
    )
    begin = c.BeginStackDeploy(row=row, pending=ReplacedObjects(), previous_version=last.version if last else 0)
    feed.accepted(c.Batch([c.CreateDeployment(app="web", change=Change(image=image), execute=True), begin]))
    revision = feed.state.find_active_deployment(feed.state.apps["web"]).new_revision
    feed.accepted(c.CreateTasks("web", [1], revision))
    return next(task.id for task in feed.tasks("web") if task.revision == revision)


class Stack(Site):
    """`web` writes to `files`, and over the network to `rows`. The app of `data` is no member."""

    def __init__(self, pooled=True):
        super().__init__()
        for app, volume in (("web", "files"), ("sql", "rows")):
            self.create(volume, pooled=pooled or app == "web")
            self.accepted(c.DeployApp(spec(app, labels=LABELS, volumes=[VolumeMount(volume, "/d")])))

    @property
    def row(self):
        return find_newest_deploy(self.state, STACK)

    def request(self, task_id):
        """Return the commands by which the node would record the snapshots."""
        self.accepted(c.RequestDeployPoint(task_id))
        return [
            c.RecordUpdateSnapshot(name, due.name, "n1", make_unique_engine_name("c", "n1", due.name, "", pooled=True))
            for name, due in deploy_recovery_points.list_due_snapshots(self.state, self.row).items()
        ]

    def waits(self, task_id):
        return deploy_recovery_points.find_deploy_delaying_task_start(self.state, self.state.tasks[task_id]) is not None

    def advance(self, status, **more):
        self.accepted(
            c.AdvanceStackDeploy(stack=STACK, number=self.row.number, version=self.row.version, status=status, **more)
        )

    def release(self, image, status, kind="files"):
        """Run a deploy, and return its snapshots. With FAILED, the site is down afterwards."""
        records = self.request(begin_deploy(self, image, kind))
        self.accepted(c.Batch(records))
        key, works = self.state.apps["web"].rollout, status is Status.SUCCEEDED
        moves = (DeploymentAction.PROMOTE, DeploymentAction.COMPLETE)[self.state.deployments[key].promoted :]
        for move in moves if works else (DeploymentAction.FAIL, DeploymentAction.ROLLED_BACK):
            self.accepted(c.AdvanceDeployment(key, self.state.deployments[key].version, move))
        self.accepted(c.RemoveTasks([task.id for task in self.tasks("web") if task.wanted]))
        self.accepted(c.CreateTasks("web", [1], self.state.apps["web"].revision))
        if status is not Status.FAILED:
            (task_id,) = (task.id for task in self.tasks("web") if task.wanted)
            self.accepted(c.PlaceTasks([c.Placement(task_id, "n1")]))
            self.report(TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY), task_id)
        if status is not Status.SUPERSEDED:
            self.advance(status, failures=() if works else (DeployFailure(name="web", message="crashed"),))
        return {each.volume: each.name for each in records}

    def find_point(self, to=None):
        return deploy_recovery_points.find_local_recovery_point(
            self.state, deploy_recovery_points.list_deploys_undone_by_rollback(self.state, STACK, to)
        )


def test_new_containers_wait_for_one_snapshot_of_each_volume_of_the_stack():
    stack = Stack()
    before = stack.state.apps["web"].spec
    task_id = begin_deploy(stack, "new")
    assert not deploy_recovery_points.list_deploys_awaiting_snapshots(stack.state), (
        "writes during the pull would be lost"
    )
    assert not stack.waits(stack.tasks("sql")[0].id)
    records = stack.request(task_id)
    assert stack.request(task_id) == records
    for record in records:
        assert stack.waits(task_id)
        stack.accepted(record)
    assert not stack.waits(task_id)
    assert {name: len(row.snapshots) for name, row in stack.state.update_snapshots.items()} == {"files": 1, "rows": 1}
    assert stack.find_point().objects.apps["web"] == before
    stack.advance(Status.ROLLING_BACK)
    assert (
        "`hivemind stack rollback default --with-data`"
        in make_rollback_or_fail_command(stack.state, stack.row, "down").message
    )


def test_scaling_takes_no_recovery_point():
    stack = Stack()
    assert not stack.waits(begin_deploy(stack, "new", fields=("replicas",)))


@pytest.mark.parametrize("end", ["timeout", "rollback", "removal"])
def test_a_late_snapshot_is_refused_because_it_may_follow_the_migration(end):
    stack = Stack()
    files, rows = stack.request(begin_deploy(stack, "new"))
    stack.accepted(files)
    if end == "rollback":
        stack.advance(Status.ROLLING_BACK)
    else:
        stack.accepted(*([c.CloseDeployPoint(stack.row.id)] if end == "timeout" else map(c.DeleteApp, ("web", "sql"))))
    assert isinstance(stack(rows), Refusal)
    assert not deploy_recovery_points.list_deploys_awaiting_snapshots(stack.state)


def test_a_node_that_is_down_does_not_block_the_deploy():
    stack = Stack()
    task_id = begin_deploy(stack, "new")
    stack.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST))
    assert (stack.request(task_id), stack.waits(task_id)) == ([], False)
    assert "node n1 was down" in stack.row.warnings[0]
    assert deploy_recovery_points.advise_data_rollback(stack.state, STACK) == ""


def test_a_volume_outside_the_pool_makes_the_recovery_point_partial():
    stack = Stack(pooled=False)
    stack.release("new", Status.FAILED)
    assert (stack.find_point().is_complete, list(stack.find_point().missing)) == (False, ["rows"])
    assert "--partial" in deploy_recovery_points.advise_data_rollback(stack.state, STACK)


def test_an_earlier_deploy_is_restored_with_the_last_data_that_it_ran_on():
    stack = Stack()
    stack.release("one", Status.SUCCEEDED)
    stack.release("two", Status.ROLLED_BACK)
    snapshots = stack.release("three", Status.SUCCEEDED)
    stack.release("four", Status.SUCCEEDED)
    assert (stack.find_point(1).snapshots, stack.find_point(1).objects.apps["web"].image) == (snapshots, "one")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_repeated_attempts_do_not_evict_the_recovery_point_from_before_the_failure(seed):
    """It outlasts both the limit of snapshots and that of deploys."""
    stack, rng, is_settled = Stack(), random.Random(seed), True
    endings = [Status.SUCCEEDED, Status.ROLLED_BACK, Status.SUPERSEDED, *[Status.FAILED] * 3 * seed]
    for number in range(25):
        status, image = rng.choice(endings), stack.state.apps["web"].spec.image
        kind = "files" if is_settled else rng.choice(["files", "rollback"])
        snapshots = stack.release(f"image-{number}", status, kind)
        if is_settled:
            expected = snapshots, image
        is_settled = status in (Status.SUCCEEDED, Status.ROLLED_BACK)
        point = stack.find_point()
        assert (point.snapshots, point.objects.apps["web"].image) == expected, number
        assert len(stack.state.update_snapshots["rows"].snapshots) <= 3
