"""Tests deployment hooks: when they run, how their result affects the deployment, and which output is kept."""

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import CHECKED_ROLLBACKS, LEVEL
from consensus.model.app_spec import Port
from consensus.model.deployment import Change, Deployment, DeploymentStatus
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.http_route import HttpRoute
from consensus.model.job_run import JobRunStatus, Run
from consensus.model.mounts import VolumeMount
from consensus.model.task import TaskState, TaskStatus
from consensus.model.update_strategy import BlueGreen, RollingUpdate, Strategy
from consensus.outcomes import Recorded, Refusal
from hivemind.orchestrator.apps import deployment_transitions, hooks, replicas, rolling_replacement
from hivemind.orchestrator.scheduled import runs
from tests.consensus.making import Feed, running, spec
from tests.hivemind.orchestrator.test_reconcilers import cluster, place_all, serve_all

HOOK = Hook(command="migrate")
PAUSE_S = 60.0
"""Longer than any wait of these tests, shorter than any deadline."""


def _begin_deployment(strategy: Strategy) -> Feed:
    feed = cluster(2)
    feed.accepted(c.DeployApp(spec("web", 2, env={"A": "1"}, ports=[])))
    serve_all(feed)
    _deploy(feed, strategy)
    return feed


def _deploy(feed: Feed, strategy: Strategy, image: str = "new") -> None:
    outcome = feed.accepted(c.CreateDeployment("web", Change(image=image), strategy, execute=True))
    assert isinstance(outcome, Recorded)


def _get_latest_deployment(feed: Feed) -> Deployment:
    return max(feed.state.deployments.values(), key=lambda deployment: deployment.created_at_s)


def _list_task_images(feed: Feed) -> list[str]:
    return sorted(feed.state.resolve_task_spec(task).image for task in feed.tasks())


def _get_run(feed: Feed, name: str) -> Run:
    run_id = _get_latest_deployment(feed).find_hook_run_id(name)
    assert run_id is not None, f"hook {name} was not begun"
    return feed.state.runs[run_id]


def _finish_hook(feed: Feed, name: str, *, well: bool = True) -> None:
    run = _get_run(feed, name)
    assert run.status is JobRunStatus.RUNNING
    place_all(feed)
    (task,) = feed.state.list_run_tasks(run)
    state = TaskState.COMPLETED if well else TaskState.FAILED
    feed.report(TaskStatus(state=state, message="" if well else "exited with code 1"), task.id)


def _reconcile_until_stable(feed: Feed) -> None:
    """Run the leader and the agents until nothing is left to do. No hook ends."""
    for _ in range(30):
        commands = [
            *deployment_transitions.plan_transitions(feed.state, 1000.0 + feed.fsm.index + PAUSE_S),
            *runs.plan_run_attempts(feed.state, [_get_latest_deployment(feed).id], 0.0),
        ]
        commands += [*replicas.plan(feed.state, ["web"]), *rolling_replacement.plan(feed.state, ["web"])]
        if not commands:
            return
        for command in commands:
            feed(command)
        place_all(feed)
        for task in feed.tasks():
            if not task.wanted:
                feed(c.ReportTasks(task.node_id or "", [], [task.id]))
            elif not task.serving:
                feed.report(running(), task.id)


@pytest.mark.parametrize("strategy", [RollingUpdate, BlueGreen])
def test_deployments_wait_for_their_pre_and_post_hooks(strategy: type) -> None:
    feed = _begin_deployment(strategy(hooks=Hooks(pre=HOOK, post=HOOK)))
    _reconcile_until_stable(feed)
    assert _list_task_images(feed) == ["busybox"] * 2
    assert _get_latest_deployment(feed).step == 0
    _finish_hook(feed, "pre")
    _reconcile_until_stable(feed)
    assert _get_latest_deployment(feed).status is DeploymentStatus.IN_PROGRESS
    assert "new" in _list_task_images(feed)
    _finish_hook(feed, "post")
    _reconcile_until_stable(feed)
    assert _get_latest_deployment(feed).status is DeploymentStatus.COMPLETED
    (task,) = feed.state.list_run_tasks(_get_run(feed, "pre"))
    made = feed.state.resolve_task_spec(task)
    assert (made.image, made.command, made.env["A"]) == ("new", ["/bin/sh", "-c", "migrate"], "1")
    assert made.env["HIVEMIND_APP"] == "web"


def test_a_failed_pre_hook_leaves_the_app_unchanged() -> None:
    feed = _begin_deployment(RollingUpdate(hooks=Hooks(pre=HOOK, rollback=Hook(command="undo"))))
    _finish_hook(feed, "pre", well=False)
    _reconcile_until_stable(feed)
    assert _get_latest_deployment(feed).status is DeploymentStatus.ROLLING_BACK
    assert _list_task_images(feed) == ["busybox"] * 2
    _finish_hook(feed, "rollback", well=False)
    _reconcile_until_stable(feed)
    deployment = _get_latest_deployment(feed)
    assert deployment.status is DeploymentStatus.ROLLED_BACK
    assert deployment.message == (
        "the pre hook failed: exited with code 1; the rollback hook failed: exited with code 1"
    )
    assert feed.state.apps["web"].failed_rollout == deployment.id


def test_a_failed_post_hook_rolls_the_app_back() -> None:
    feed = _begin_deployment(RollingUpdate(hooks=Hooks(post=HOOK)))
    _reconcile_until_stable(feed)
    _finish_hook(feed, "post", well=False)
    _reconcile_until_stable(feed)
    assert _get_latest_deployment(feed).status is DeploymentStatus.ROLLED_BACK
    assert _list_task_images(feed) == ["busybox"] * 2


def test_a_manual_promotion_accepts_a_failed_hook_but_not_a_running_one() -> None:
    feed = _begin_deployment(RollingUpdate(hooks=Hooks(pre=HOOK), on_failure="pause"))
    assert isinstance(feed(c.PromoteDeployment(_get_latest_deployment(feed).id)), Refusal)
    _finish_hook(feed, "pre", well=False)
    _reconcile_until_stable(feed)
    assert _get_latest_deployment(feed).status is DeploymentStatus.PAUSED
    feed.accepted(c.PromoteDeployment(_get_latest_deployment(feed).id))
    _reconcile_until_stable(feed)
    assert _get_latest_deployment(feed).status is DeploymentStatus.COMPLETED


def test_hooks_stop_after_their_timeout_or_with_their_deployment() -> None:
    feed = _begin_deployment(RollingUpdate(hooks=Hooks(pre=Hook(command=["sleep", "1"], timeout="10s", retries=2))))
    run = _get_run(feed, "pre")
    (end,) = runs.plan_run_attempts(feed.state, [run.owner], run.created_at_s + 10.0)
    assert isinstance(end, c.EndRun)
    feed.accepted(c.RollbackDeployment(_get_latest_deployment(feed).id))
    assert _get_run(feed, "pre").status is JobRunStatus.STOPPED
    feed = _begin_deployment(RollingUpdate(hooks=Hooks(pre=HOOK)))
    run_id = _get_run(feed, "pre").id
    feed.accepted(c.DeleteApp("web"))
    assert feed.state.runs[run_id].status is JobRunStatus.STOPPED


def test_the_output_of_hooks_is_kept_for_the_newest_deployments() -> None:
    feed = cluster(1)
    feed.accepted(c.DeployApp(spec("web", 0)))
    for number in range(hooks.KEPT_DEPLOYMENTS + 2):
        _deploy(feed, RollingUpdate(hooks=Hooks(pre=HOOK)), f"image-{number}")
        _finish_hook(feed, "pre")
        _reconcile_until_stable(feed)
        assert _get_latest_deployment(feed).status is DeploymentStatus.COMPLETED
    feed.accepted(*hooks.plan_hook_run_pruning(feed.state))
    assert len(feed.state.runs) == hooks.KEPT_DEPLOYMENTS
    assert hooks.plan_hook_run_pruning(feed.state) == []


@pytest.mark.parametrize(
    ("hook", "field"),
    [
        (Hook(command="x", timeout="0s"), "hooks.pre.timeout"),
        (Hook(command="x", env={"": "1"}), "hooks.pre.env"),
    ],
)
def test_an_invalid_hook_is_refused_with_its_field(hook: Hook, field: str) -> None:
    assert [name for name, _ in RollingUpdate(hooks=Hooks(pre=hook)).problems()] == [field]


def test_a_hook_has_no_volume_of_a_replica() -> None:
    """Such a volume has one writer, the replica, and belongs to the app alone."""
    feed = Feed()
    feed.add_nodes(2)
    own = VolumeMount(name="data", mount_path="/data", per_replica=True)
    common = VolumeMount(name="common", mount_path="/common", shared=True)
    feed.accepted(c.DeployApp(spec("web", volumes=[own, common])))
    serve_all(feed)
    _deploy(feed, RollingUpdate(hooks=Hooks(pre=HOOK)))
    _reconcile_until_stable(feed)
    place_all(feed)
    (task,) = feed.state.list_run_tasks(_get_run(feed, "pre"))
    assert (feed.state.resolve_task_spec(task).volumes, task.placement_message) == ([common], "")
    assert task.node_id is not None


@pytest.mark.parametrize(
    ("old", "new"),
    [
        [spec(ports=[Port(80, port)]) for port in (8080, 8081)],
        [spec(routes=[HttpRoute(domain=domain, port=80)]) for domain in ("old.example", "new.example")],
    ],
    ids=["port", "route"],
)
@pytest.mark.parametrize(
    ("level", "is_taken", "rolls_back"),
    [(LEVEL, True, False), (LEVEL, False, True), (CHECKED_ROLLBACKS - 1, True, True)],
)
def test_an_automatic_rollback_takes_nothing_from_another_app(old, new, level, is_taken, rolls_back):
    """During an upgrade, the entry must still have the effect that it has on older nodes."""
    feed = cluster(2, level=level)
    feed.accepted(c.DeployApp(old))
    serve_all(feed)
    feed.accepted(c.CreateDeployment("web", Change(spec=new), RollingUpdate(hooks=Hooks(post=HOOK)), execute=True))
    _reconcile_until_stable(feed)
    if is_taken:
        feed.accepted(c.DeployApp(replace(old, name="other")))
    _finish_hook(feed, "post", well=False)
    _reconcile_until_stable(feed)
    app, deployment = feed.state.apps["web"], _get_latest_deployment(feed)
    assert app.spec == (old if rolls_back else new)
    assert deployment.status is (DeploymentStatus.ROLLED_BACK if rolls_back else DeploymentStatus.FAILED)
    assert ("not rolled back" in deployment.message) is not rolls_back
    assert (app.rollout, app.failed_rollout) == ("", deployment.id)
