"""Tests when a rollback counts as complete."""

from consensus import commands as c
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.task import TaskState, TaskStatus
from consensus.model.update_strategy import RollingUpdate
from hivemind.orchestrator.apps import deployment_transitions, rolling_replacement
from tests.consensus.making import Feed, spec
from tests.hivemind.orchestrator.test_reconcilers import cluster, place_all, serve_all


def _start_rollback(*, drained: bool = False) -> Feed:
    """An app with two replicas whose update has just failed."""
    feed = cluster(2)
    feed.accepted(c.DeployApp(spec("web", 2)))
    serve_all(feed)
    if drained:
        feed.accepted(*(c.SetMaintenance(node_id, enable=True, drain=True) for node_id in feed.state.nodes))
    feed.accepted(c.CreateDeployment("web", Change(image="bad"), RollingUpdate(), execute=True))
    (deployment,) = feed.state.deployments.values()
    feed.accepted(c.AdvanceDeployment(deployment.id, deployment.version, DeploymentAction.FAIL, "2 of 2 fail"))
    place_all(feed)
    return feed


def test_a_rollback_is_complete_when_the_old_replicas_serve() -> None:
    feed = _start_rollback()
    (command,) = deployment_transitions.plan_transitions(feed.state, 1000.0)
    assert isinstance(command, c.AdvanceDeployment)
    assert (command.move, command.message) == (DeploymentAction.ROLLED_BACK, "2 of 2 fail")


def test_a_rollback_does_not_wait_for_old_replicas_that_fail() -> None:
    """Until the progress deadline (10 minutes), the app once refused the update that would have repaired it."""
    feed = _start_rollback()
    feed.report(TaskStatus(state=TaskState.FAILED, message="exited with code 1"), feed.tasks()[0].id)
    (command,) = deployment_transitions.plan_transitions(feed.state, 1000.0)
    assert isinstance(command, c.AdvanceDeployment)
    assert command.move is DeploymentAction.ROLLED_BACK
    assert command.message == "2 of 2 fail; 1 of 2 old replicas fail, too"


def test_a_rollback_does_not_wait_for_a_blocked_drain() -> None:
    feed = _start_rollback(drained=True)
    feed.accepted(*rolling_replacement.plan(feed.state, ["web"]))
    place_all(feed)
    assert any(task.is_unschedulable for task in feed.tasks())
    (command,) = deployment_transitions.plan_transitions(feed.state, 1000.0)
    assert isinstance(command, c.AdvanceDeployment)
    assert (command.move, command.message) == (DeploymentAction.ROLLED_BACK, "2 of 2 fail")
