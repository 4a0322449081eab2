"""Tests the leader's rollout decisions and their timing."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus import commands as c
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Change, Deployment, DeploymentAction
from consensus.model.node import NodeStatus
from consensus.model.task import Health
from consensus.model.update_strategy import ABTesting, BlueGreen, Canary, RollingUpdate, Strategy, Variant
from consensus.store.state import State
from hivemind.orchestrator.apps import deployment_transitions, replicas, rolling_replacement
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.nodes.liveness_observer import NodeObserver
from hivemind.orchestrator.reconciler_stages import ReconcilerStages
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from tests.consensus.making import Feed, running, spec
from tests.consensus.random_commands import random_command
from tests.hivemind.orchestrator.test_reconcilers import cluster, serve_all

INF = float("inf")


def _start_rollout(strategy: Strategy, app: AppSpec, nodes: int = 3, **change: object) -> Feed:
    feed = cluster(nodes)
    feed.accepted(c.DeployApp(app))
    serve_all(feed)
    given = Change(**{"image": "new", **change})  # type: ignore[arg-type]
    feed.accepted(c.CreateDeployment(app.name, given, strategy, execute=True))
    return feed


def _replace_replicas(feed: Feed) -> None:
    """Replace the replicas and let all of them serve, without a move of the deployment."""
    for _ in range(20):
        feed.accepted(*replicas.plan(feed.state, ["web"]), *rolling_replacement.plan(feed.state, ["web"]))
        serve_all(feed)


def _get_latest_deployment(feed: Feed) -> Deployment:
    return max(feed.state.deployments.values(), key=lambda deployment: deployment.created_at_s)


def _now_s(feed: Feed) -> float:
    return 1000.0 + feed.fsm.index


def _list_moves(feed: Feed, wall_s: float) -> list[DeploymentAction]:
    found = deployment_transitions.plan_transitions(feed.state, wall_s)
    return [command.move for command in found if isinstance(command, c.AdvanceDeployment)]


def test_a_step_waits_for_its_interval_unless_a_user_promotes() -> None:
    """A manual promotion once restarted the interval."""
    feed = _start_rollout(Canary(percentage=25, interval="10m"), spec("web", 4))
    _replace_replicas(feed)
    assert _list_moves(feed, _now_s(feed) + 60) == []
    feed.accepted(c.PromoteDeployment(_get_latest_deployment(feed).id))
    assert _list_moves(feed, _now_s(feed) + 1) == [DeploymentAction.STEP]


def test_a_deployment_in_place_fails_only_by_replicas_that_it_adds() -> None:
    """An earlier restart or failure of an old replica once made every change of the number of replicas fail."""
    feed = cluster(3)
    feed.accepted(c.DeployApp(spec("web", 3)))
    serve_all(feed)
    first, second, _ = feed.tasks()
    feed.report(running(restart_count=1), first.id)
    feed.report(running(health=Health.UNHEALTHY), second.id)
    feed.accepted(c.CreateDeployment("web", Change(spec=spec("web", 5)), execute=True))
    assert _list_moves(feed, _now_s(feed) + 60) == []
    feed.accepted(*replicas.plan(feed.state, ["web"]))
    serve_all(feed)
    new = feed.tasks()[-1]
    feed.report(running(health=Health.UNHEALTHY), second.id, new.id)
    (failed,) = deployment_transitions.plan_transitions(feed.state, _now_s(feed) + 60)
    assert isinstance(failed, c.AdvanceDeployment)
    assert (failed.move, failed.message) == (DeploymentAction.FAIL, "1 of 5 new replicas fail: unhealthy")
    feed.report(running(), new.id)
    assert _list_moves(feed, _now_s(feed) + 60) == [DeploymentAction.COMPLETE]


def test_a_replica_on_a_lost_node_does_not_count_as_serving() -> None:
    """Its last report said that it serves, so the old replicas were once stopped and none served."""
    feed = _start_rollout(RollingUpdate(max_surge=2), spec("web", 2, reschedule_after="10m"), nodes=2)
    feed.accepted(*rolling_replacement.plan(feed.state, ["web"]))
    serve_all(feed)
    new = [task for task in feed.tasks() if feed.state.resolve_task_spec(task).image == "new"]
    for node_id in {str(task.node_id) for task in new}:
        feed.accepted(c.SetNodeStatus(node_id, NodeStatus.READY, NodeStatus.LOST))
    assert rolling_replacement.plan(feed.state, ["web"]) == []
    assert _list_moves(feed, _now_s(feed) + 60) == []


def test_a_clock_that_is_far_ahead_does_not_delay_a_deployment() -> None:
    """The leader once waited until its own clock had reached the time of the other node's clock."""
    feed = _start_rollout(RollingUpdate(max_surge="100%", monitor=0, min_healthy="1s"), spec("web", 2))
    _replace_replicas(feed)
    made_s = max(task.created_at_s for task in feed.tasks())
    for ahead_s, expected in ((300.0, [DeploymentAction.PROMOTE]), (1.0, [])):
        for task in feed.tasks():
            for health in (Health.UNHEALTHY, Health.HEALTHY):
                report = c.TaskReport(task.id, running(health=health))
                feed(c.ReportTasks(str(task.node_id), [report]), time_s=made_s + 2.0 + ahead_s)
        assert _list_moves(feed, made_s + 2.0) == expected, ahead_s


def test_the_standby_set_takes_over_at_once_only_if_it_serves() -> None:
    """A standby set that had crashed once got all requests."""
    feed = _start_rollout(BlueGreen(keep_old="1h"), spec("web", 2))
    _replace_replicas(feed)
    for _ in range(2):
        feed.accepted(*deployment_transitions.plan_transitions(feed.state, _now_s(feed) + 60))
    old = [task for task in feed.tasks() if feed.state.is_on_standby(task)]
    feed.report(running(health=Health.UNHEALTHY), *(task.id for task in old))
    feed.accepted(c.RollbackDeployment(_get_latest_deployment(feed).id))
    feed.accepted(*replicas.plan(feed.state, ["web"]), *rolling_replacement.plan(feed.state, ["web"]))
    taking = [feed.state.resolve_task_spec(task).image for task in feed.tasks() if feed.state.takes_traffic(task)]
    assert taking == ["new", "new"]
    feed.report(running(), *(task.id for task in old))
    _replace_replicas(feed)
    assert [feed.state.resolve_task_spec(task).image for task in feed.tasks()] == ["busybox", "busybox"]


def test_a_variant_without_replicas_does_not_win() -> None:
    variants = [Variant(image="a", percentage=50), Variant(image="b", percentage=50)]
    feed = _start_rollout(ABTesting(variants=variants, duration=0), spec("web", 2))
    feed.accepted(c.ScaleApp("web", 1))
    _replace_replicas(feed)
    (task,) = feed.tasks()
    feed.report(running(restart_count=3), task.id)
    (command,) = deployment_transitions.plan_transitions(feed.state, _now_s(feed) + 60)
    assert isinstance(command, c.AdvanceDeployment)
    assert (command.move, command.winner) == (DeploymentAction.STEP, task.revision)


@pytest.mark.slow
@given(st.integers(0, 2**32), st.integers(5, 150))
@settings(max_examples=80, deadline=None)
def test_no_move_happens_before_the_announced_time(seed: int, steps: int) -> None:
    """So the leader may sleep until then, unless the state changes."""
    rng, feed = random.Random(seed), Feed()
    for _ in range(steps):
        feed(random_command(rng, feed.state))
    wall_s = _now_s(feed)
    for _ in range(20):
        commands, due_at_s = deployment_transitions.plan_transitions_and_deadline(feed.state, wall_s)
        assert commands == deployment_transitions.plan_transitions(feed.state, wall_s)
        assert (due_at_s == wall_s) == bool(_list_timed_moves(feed, wall_s)), (due_at_s, wall_s)
        if due_at_s in (wall_s, INF):
            break
        assert not _list_timed_moves(feed, (wall_s + due_at_s) / 2)
        wall_s = due_at_s
    if due_at_s == INF:
        assert not _list_timed_moves(feed, wall_s + 1e6)


def test_a_round_makes_one_decision_per_rollout(monkeypatch: pytest.MonkeyPatch) -> None:
    """It once decided twice, for the move and for the next deadline, and changes in between made the two differ."""
    feed = _start_rollout(Canary(percentage=25, interval="10m"), spec("web", 4))
    _replace_replicas(feed)
    judged: list[str] = []
    decide = deployment_transitions._decide_app_deployment_command

    def noted(state: State, app: App, wall_s: float, watch_s: float) -> object:
        judged.append(app.name)
        return decide(state, app, wall_s, watch_s)

    monkeypatch.setattr(deployment_transitions, "_decide_app_deployment_command", noted)
    plans = ReconcilerStages(
        NodeObserver("n1", OrchestratorConfig()), OrchestratorConfig(), NodeLoadAndCoordinates, feed.state
    )
    for stage in plans.list_stages():
        if (job := stage(feed.state, 0.0, _now_s(feed))) is not None:
            job.make()
    assert judged == ["web"]
    assert plans.due_at_s > _now_s(feed)
    assert plans.due_at_s == deployment_transitions.plan_transitions_and_deadline(feed.state, _now_s(feed))[1]


def _list_timed_moves(feed: Feed, wall_s: float) -> list[deployment_transitions.Command]:
    """The moves without ForgetRuns, which does not depend on time."""
    return [
        command
        for command in deployment_transitions.plan_transitions(feed.state, wall_s)
        if not isinstance(command, c.ForgetRuns)
    ]
