"""Tests what postpones a rollout's deadline, and that only a running migration postpones it indefinitely."""

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import PATIENT_ROLLOUTS
from consensus.model.container_findings import MAX_RESTARTS
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.health_check import HealthCheck
from consensus.model.restart_policy import RestartPolicy
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.model.update_strategy import RollingUpdate
from hivemind.orchestrator.apps import deployment_transitions, replicas, rolling_replacement
from tests.consensus.making import Feed, running, spec
from tests.hivemind.orchestrator.test_reconcilers import cluster, place_all, serve_all

HOUR_S, DAY_S = 3600, 86400
STARTING = running(health=Health.STARTING)


def start_update(feed, name, strategy=None, **change):
    feed.accepted(c.CreateDeployment(name, Change(**(change or {"image": "new"})), strategy, execute=True))
    feed.accepted(*rolling_replacement.plan(feed.state, [name]))
    feed.accepted(*replicas.plan(feed.state, [name]))
    place_all(feed)
    return max(feed.tasks(name), key=lambda task: task.created_at_s)


def report_task(feed, task, status, at_s):
    feed(c.ReportTasks(feed.state.tasks[task.id].node_id, [c.TaskReport(task.id, status)]), time_s=at_s)


def is_rollout_failing(feed, at_s, name="web"):
    moves = deployment_transitions.plan_transitions(feed.state, at_s)
    return any(
        each.move is DeploymentAction.FAIL and feed.state.deployments[each.deployment_id].app == name for each in moves
    )


def start_migration():
    feed = cluster(1)
    once = spec("migrate", 1, restart=RestartPolicy(policy="on-failure"))
    feed.accepted(
        c.DeployApp(once), c.DeployApp(spec("web", 1, depends_on=[Dependency(app="migrate", condition="completed")]))
    )
    place_all(feed)
    feed.report(TaskStatus(state=TaskState.COMPLETED, final=True), feed.tasks("migrate")[0].id)
    serve_all(feed)
    migration = start_update(feed, "migrate")
    start_update(feed, "web")
    feed.report(running(), migration.id)
    return feed, migration


@pytest.mark.parametrize("skew_s", [0, -DAY_S, DAY_S])
def test_the_deadline_begins_when_the_migration_ends(skew_s):
    feed, migration = start_migration()
    begun_s = migration.created_at_s
    end_s = begun_s + HOUR_S
    assert not is_rollout_failing(feed, end_s, "migrate")
    assert not is_rollout_failing(feed, end_s)
    times = {"started_at_s": begun_s + skew_s, "finished_at_s": end_s + skew_s}
    report_task(feed, migration, TaskStatus(state=TaskState.COMPLETED, final=True, **times), end_s)
    assert [is_rollout_failing(feed, end_s + after_s) for after_s in (0, 590, 610)] == [False, False, True]


def test_a_migration_in_a_restart_loop_is_not_progress():
    feed, migration = start_migration()
    feed.report(running(restart_count=MAX_RESTARTS), migration.id)
    assert is_rollout_failing(feed, migration.created_at_s + HOUR_S, "migrate")


@pytest.mark.parametrize("flapping", ["db", "web"])
def test_a_flapping_replica_makes_progress_only_once(flapping):
    feed = cluster(1)
    feed.accepted(c.DeployApp(spec("db", 1)), c.DeployApp(spec("web", 1, depends_on=[Dependency(app="db")])))
    serve_all(feed)
    serve_all(feed)
    new = start_update(feed, "web", RollingUpdate(min_healthy="5m"))
    feed.report(STARTING, new.id)
    if flapping == "db":
        feed.accepted(c.RestartApp("db"))
        feed.accepted(*rolling_replacement.plan(feed.state, ["db"]))
        place_all(feed)
    task, begun_s = max(feed.tasks(flapping), key=lambda task: task.created_at_s), new.created_at_s
    for after_s in range(100, 700, 100):
        report_task(feed, task, running(health=Health.UNREADY), begun_s + after_s - 1)
        report_task(feed, task, running(), begun_s + after_s)
    assert [is_rollout_failing(feed, begun_s + after_s) for after_s in (690, 710)] == [False, True]


def test_a_replica_that_outlives_its_grace_period_does_not_hold_the_rollout():
    feed = cluster(1)
    feed.accepted(c.DeployApp(spec("web", 1, stop_grace_period="1h")))
    serve_all(feed)
    start_update(feed, "web", RollingUpdate(order="stop-first"))
    begun_s = feed.state.find_active_deployment(feed.state.apps["web"]).step_at_s
    assert [is_rollout_failing(feed, begun_s + after_s) for after_s in (HOUR_S, HOUR_S + 700)] == [False, True]


@pytest.mark.parametrize("check", ["health_check", "startup_check", "readiness_check"])
@pytest.mark.parametrize(("given", "late_s"), [(None, HOUR_S + 90), ("20m", 1200)])
def test_only_a_user_deadline_shortens_a_start_period(check, given, late_s):
    feed = cluster(1)
    feed.accepted(c.DeployApp(spec("web", 1, **{check: HealthCheck(command="true", start_period="1h")})))
    serve_all(feed)
    new = start_update(feed, "web", RollingUpdate(progress_deadline=given))
    feed.report(replace(STARTING, started_at_s=new.created_at_s), new.id)
    assert [is_rollout_failing(feed, new.created_at_s + late_s + after_s) for after_s in (-10, 10)] == [False, True]


@pytest.mark.parametrize(
    ("level", "given", "timeout_s"),
    [(PATIENT_ROLLOUTS, None, None), (PATIENT_ROLLOUTS, "1h", HOUR_S), (PATIENT_ROLLOUTS - 1, None, 600)],
)
def test_a_hook_has_only_the_timeout_that_it_names(level, given, timeout_s):
    feed = Feed(level=level)
    strategy = RollingUpdate(hooks=Hooks(pre=Hook(command="migrate", timeout=given)))
    feed.accepted(c.DeployApp(spec("web", 1)), c.CreateDeployment("web", Change(image="new"), strategy, execute=True))
    (run,) = feed.state.runs.values()
    assert run.policy.timeout_s == timeout_s
    assert not is_rollout_failing(feed, DAY_S)
