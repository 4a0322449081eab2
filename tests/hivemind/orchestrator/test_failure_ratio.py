"""Tests rollouts that tolerate failing replicas up to `max_failure_ratio`."""

import pytest

from consensus import commands as c
from consensus.model.deployment import Change, DeploymentStatus
from consensus.model.task import TaskState, TaskStatus
from consensus.model.update_strategy import RollingUpdate, Simple, Strategy
from hivemind.orchestrator.apps import deployment_transitions, replicas, rolling_replacement
from tests.consensus.making import Feed, running, spec
from tests.hivemind.orchestrator.test_reconcilers import cluster, place_all, serve_all

PAUSE_S = 60.0
"""Longer than any wait of these tests, shorter than any deadline."""
ENDED = TaskStatus(state=TaskState.FAILED, message="exited with code 1")


def _roll_out(feed: Feed, failing: set[int]) -> None:
    """Run the leader and the agents until nothing is left to do, long before the progress deadline.

    The new replicas of these slots fail.
    """
    for _ in range(30):
        commands = [
            *deployment_transitions.plan_transitions(feed.state, 1000.0 + feed.fsm.index + PAUSE_S),
            *replicas.plan(feed.state, ["web"]),
        ]
        for command in [*commands, *rolling_replacement.plan(feed.state, ["web"])]:
            feed(command)
        place_all(feed)
        for task in feed.tasks():
            if not task.wanted:
                feed(c.ReportTasks(task.node_id or "", [], [task.id]))
            elif task.status.state < TaskState.RUNNING and task.node_id is not None:
                new = feed.state.resolve_task_spec(task).image == "new"
                feed.report(ENDED if new and task.slot in failing else running(), task.id)


@pytest.mark.parametrize(
    ("strategy", "ratio", "status"),
    [
        (Simple, None, DeploymentStatus.ROLLED_BACK),
        (Simple, 0.25, DeploymentStatus.ROLLED_BACK),
        (Simple, 0.5, DeploymentStatus.COMPLETED),
        (RollingUpdate, 0.25, DeploymentStatus.ROLLED_BACK),
        (RollingUpdate, 0.5, DeploymentStatus.COMPLETED),
    ],
)
def test_failures_within_the_ratio_do_not_delay_the_rollout(
    strategy: type[Strategy], ratio: float | None, status: DeploymentStatus
) -> None:
    """The rollout once waited for them until the progress deadline, and then failed."""
    feed = cluster(2)
    feed.accepted(c.DeployApp(spec("web", 4)))
    serve_all(feed)
    made = strategy(max_failure_ratio=ratio)
    feed.accepted(c.CreateDeployment("web", Change(image="new"), made, execute=True))
    _roll_out(feed, {1, 2})
    (deployment,) = feed.state.deployments.values()
    assert deployment.status is status, deployment
    assert feed.state.apps["web"].spec.image == ("new" if status is DeploymentStatus.COMPLETED else "busybox")
