"""Tests that alerts about apps, rollouts and nodes are raised once and resolved when the cause is gone."""

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import AWAITED_REPLICAS, LEVEL
from consensus.model.alert import Alert, Severity
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.node import NodeStatus
from consensus.model.overlay_network import OverlayMode, OverlayReport, OverlayStatus
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.model.update_strategy import RollingUpdate
from consensus.outcomes import Recorded
from hivemind.orchestrator.alerts import failure_alerts
from hivemind.orchestrator.nodes import rescheduling
from tests.consensus.making import Feed, facts, running, spec
from tests.hivemind.orchestrator.test_reconcilers import cluster, place_all, serve_all

CRASHED = TaskStatus(state=TaskState.FAILED, restart_count=2, health=Health.FAILED, message="exited with code 1")


def _deploy_app(replicas: int = 2) -> Feed:
    feed = cluster(2)
    feed.accepted(c.DeployApp(spec("web", replicas)))
    serve_all(feed)
    return feed


def _apply_alert_plan(
    feed: Feed, wall_s: float = 2000.0, apps: Sequence[str] = ("web",)
) -> list[c.RaiseAlert | c.ResolveAlert]:
    commands = failure_alerts.plan_failure_alerts(feed.state, apps, wall_s)
    feed.accepted(*commands)
    assert failure_alerts.plan_failure_alerts(feed.state, apps, wall_s) == []
    return commands


def _list_alerts(feed: Feed) -> list[Alert]:
    return sorted(feed.state.alerts.values(), key=lambda alert: alert.id)


def test_a_healthy_app_has_no_alert() -> None:
    assert _apply_alert_plan(_deploy_app()) == []


def test_a_crash_loop_causes_one_alert_until_the_app_is_steady() -> None:
    feed = _deploy_app()
    first, second = feed.tasks()
    feed.report(CRASHED, first.id)
    _apply_alert_plan(feed)
    (alert,) = _list_alerts(feed)
    assert (alert.id, alert.resource, alert.severity) == ("app-failing.web", "app/web", Severity.WARNING)
    assert alert.message == "1 of 2 replicas of web fail: exited with code 1"
    feed.report(running(3), first.id)
    since_s = feed.state.tasks[first.id].serving_since_s
    assert since_s is not None
    assert _apply_alert_plan(feed, since_s + failure_alerts.STEADY_S - 1) == []
    _apply_alert_plan(feed, since_s + failure_alerts.STEADY_S, apps=())
    assert _list_alerts(feed) == []
    assert second.serving


def test_the_message_of_a_raised_alert_is_updated() -> None:
    """It stays the same alert, so it stays acknowledged."""
    feed = _deploy_app(3)
    first, second, _ = feed.tasks()
    feed.report(CRASHED, first.id)
    _apply_alert_plan(feed)
    feed.accepted(c.AcknowledgeAlert("app-failing.web", "sue"))
    (seen,) = _list_alerts(feed)
    feed.report(replace(CRASHED, message="exited with code 2"), second.id)
    assert failure_alerts.plan_failure_alerts(feed.state, ["web"], 2001.0, refresh=False) == []
    before = feed.fsm.events.newest
    _apply_alert_plan(feed)
    (alert,) = _list_alerts(feed)
    assert alert == replace(seen, message="2 of 3 replicas of web fail: exited with code 1; exited with code 2")
    assert feed.fsm.events.read_after(before) == []


def test_a_replica_in_a_crash_loop_counts_as_failing_between_its_runs() -> None:
    feed = _deploy_app()
    first, _ = feed.tasks()
    feed.report(CRASHED, first.id)
    _apply_alert_plan(feed)
    feed.report(TaskStatus(state=TaskState.STARTING, restart_count=3, message="exited with code 1"), first.id)
    assert _apply_alert_plan(feed) == []


def test_an_unready_replica_causes_an_alert_and_a_starting_one_does_not() -> None:
    feed = _deploy_app()
    first, _ = feed.tasks()
    why = "readiness_check: status 503"
    feed.report(TaskStatus(state=TaskState.RUNNING, health=Health.STARTING, message=why), first.id)
    assert _apply_alert_plan(feed) == []
    feed.report(TaskStatus(state=TaskState.RUNNING, health=Health.UNREADY, message=why), first.id)
    _apply_alert_plan(feed)
    (alert,) = _list_alerts(feed)
    assert (alert.severity, alert.message) == (Severity.WARNING, f"1 of 2 replicas of web fail: {why}")


def test_the_alert_about_an_unready_sidecar_names_it() -> None:
    feed = _deploy_app()
    first, _ = feed.tasks()
    log = TaskStatus(state=TaskState.RUNNING, health=Health.UNREADY, message="readiness_check: status 503")
    serving = TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY)
    assert first.node_id is not None
    feed.accepted(c.ReportTasks(first.node_id, [c.TaskReport(first.id, serving, containers={"log": log})], []))
    _apply_alert_plan(feed)
    (alert,) = _list_alerts(feed)
    assert alert.message == "1 of 2 replicas of web fail: log: readiness_check: status 503"


def test_an_alert_becomes_critical_when_no_replica_serves() -> None:
    feed = _deploy_app()
    first, second = feed.tasks()
    feed.report(TaskStatus(state=TaskState.RUNNING, health=Health.UNHEALTHY, message="no"), first.id)
    _apply_alert_plan(feed)
    feed.report(CRASHED, second.id)
    _apply_alert_plan(feed)
    (alert,) = _list_alerts(feed)
    assert alert.severity is Severity.CRITICAL
    assert alert.message == "2 of 2 replicas of web fail: exited with code 1; no"


def test_one_restart_causes_no_alert_but_a_final_failure_does() -> None:
    feed = _deploy_app()
    first, _ = feed.tasks()
    feed.report(TaskStatus(state=TaskState.FAILED, started_at_s=5.0), first.id)
    assert _apply_alert_plan(feed) == []
    feed.report(TaskStatus(state=TaskState.FAILED, started_at_s=5.0, final=True), first.id)
    assert len(_apply_alert_plan(feed)) == 1


def test_completed_replicas_cause_no_alert() -> None:
    feed = _deploy_app()
    first, _ = feed.tasks()
    feed.report(TaskStatus(state=TaskState.COMPLETED, restart_count=5, final=True), first.id)
    assert _apply_alert_plan(feed) == []


def test_a_replica_without_a_node_causes_an_alert_that_ends_with_the_app() -> None:
    feed = cluster(1)
    feed.accepted(c.DeployApp(spec("web", 1, cpu=64)))
    place_all(feed)
    _apply_alert_plan(feed)
    (alert,) = _list_alerts(feed)
    assert alert.severity is Severity.CRITICAL
    feed.accepted(c.DeleteApp("web"))
    _apply_alert_plan(feed, apps=())
    assert _list_alerts(feed) == []


def test_waiting_for_another_app_is_not_a_failure() -> None:
    feed = cluster(1)
    feed.accepted(c.DeployApp(spec("web", 1, depends_on=[Dependency(app="db")])))
    place_all(feed)
    assert feed.tasks()[0].placement_message
    assert _apply_alert_plan(feed) == []


def test_a_lost_node_is_critical_until_it_is_back_or_removed() -> None:
    feed = _deploy_app()
    feed.accepted(c.SetNodeStatus("n2", NodeStatus.READY, NodeStatus.LOST, message="no response"))
    _apply_alert_plan(feed)
    (alert,) = _list_alerts(feed)
    assert (alert.id, alert.message.partition(";")[0]) == ("node-lost.n2", "node n2 is lost: no response")
    feed.accepted(c.SetNodeStatus("n2", NodeStatus.LOST, NodeStatus.READY))
    _apply_alert_plan(feed)
    assert _list_alerts(feed) == []


def test_the_alert_about_a_failed_rollout_stays_until_one_completes() -> None:
    feed = _deploy_app()
    outcome = feed.accepted(c.CreateDeployment("web", Change(image="bad"), RollingUpdate(), execute=True))
    assert isinstance(outcome, Recorded)

    def advance(move: DeploymentAction, message: str = "") -> None:
        deployment = feed.state.deployments[feed.state.apps["web"].rollout]
        feed.accepted(c.AdvanceDeployment(deployment.id, deployment.version, move, message))

    advance(DeploymentAction.FAIL, "1 of 2 new replicas fail")
    _apply_alert_plan(feed)
    (alert,) = _list_alerts(feed)
    assert (alert.id, alert.resource) == ("rollout-failed.web", f"deployment/{outcome.deployment_id}")
    advance(DeploymentAction.ROLLED_BACK, "1 of 2 new replicas fail")
    assert _apply_alert_plan(feed) == []
    feed.accepted(c.CreateDeployment("web", Change(image="good"), RollingUpdate(), execute=True))
    advance(DeploymentAction.PROMOTE)
    advance(DeploymentAction.COMPLETE)
    _apply_alert_plan(feed)
    assert _list_alerts(feed) == []


@pytest.mark.parametrize("level", [AWAITED_REPLICAS - 1, LEVEL])
def test_reschedule_after_delays_the_replacement_of_lost_replicas(level: int) -> None:
    feed = cluster(2, level=level)
    feed.accepted(c.DeployApp(spec("web", 2, reschedule_after="30s")), c.DeployApp(spec("hasty", 2)))
    serve_all(feed)
    feed.accepted(c.SetNodeStatus("n2", NodeStatus.READY, NodeStatus.LOST))
    lost_s = feed.state.nodes["n2"].status_since_s
    for after_s, replaced in ((29.0, {"hasty"}), (30.0, {"hasty", "web"})):
        assert rescheduling.has_tasks_on_lost_nodes(feed.state)
        feed.accepted(*rescheduling.plan(feed.state, lost_s + after_s))
        assert {feed.state.tasks[task_id].app for task_id in feed.state.unplaced_task_ids} == replaced


def test_the_alert_about_open_routing_survives_a_restart_of_the_daemon() -> None:
    feed, own = Feed(), replace(facts(1), overlay=OverlayMode.VXLAN)
    feed.accepted(c.AddNode("n1", own), c.StartNode(node_id="n1", boot_id="a", facts=own))
    feed.accepted(c.ReportOverlay("n1", "a", OverlayReport(OverlayStatus.CONNECTED, has_open_routing=True)))
    _apply_alert_plan(feed, apps=())
    assert [alert.id for alert in _list_alerts(feed)] == ["ports-exposed.n1"]
    feed.accepted(c.StartNode(node_id="n1", boot_id="b", facts=own))
    assert _apply_alert_plan(feed, apps=()) == []
    feed.accepted(c.ReportOverlay("n1", "b", OverlayReport(OverlayStatus.CONNECTED)))
    assert _apply_alert_plan(feed, apps=()) == [c.ResolveAlert("ports-exposed.n1")]
