"""Tests that a failed deployment keeps the last log lines of its replicas."""

from collections.abc import Sequence

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.deployment import Change, DeploymentAction, FailedReplica
from consensus.model.task import Health, Task
from consensus.model.update_strategy import RollingUpdate
from hivemind.orchestrator.apps import replicas, rolling_replacement
from hivemind.orchestrator.apps.failed_replica_logs import READ_TIMEOUT_S, attach_failed_replica_logs
from runtime.container_access import LINES, TEXT_LENGTH, truncate_log_tail
from tests.consensus.making import Feed, running, spec
from tests.hivemind.orchestrator.test_reconcilers import cluster, serve_all


def start_failing_update(level: int) -> tuple[Feed, c.AdvanceDeployment, Task]:
    """An update whose only new replica fails, and the leader's command about it."""
    feed = cluster(2, level=level)
    feed.accepted(c.DeployApp(spec("web", 2)))
    serve_all(feed)
    feed.accepted(c.CreateDeployment("web", Change(image="bad"), RollingUpdate(max_surge=1), execute=True))
    feed.accepted(*rolling_replacement.plan(feed.state, ["web"]), *replicas.plan(feed.state, ["web"]))
    serve_all(feed)
    (new,) = (task for task in feed.tasks() if feed.state.resolve_task_spec(task).image == "bad")
    feed.report(replace(running(health=Health.UNHEALTHY), message="exited with 1"), new.id)
    (deployment,) = feed.state.deployments.values()
    return feed, c.AdvanceDeployment(deployment.id, deployment.version, DeploymentAction.FAIL, "1 of 2 fail"), new


async def read_error_lines(task: Task, count: int) -> Sequence[str]:
    await trio.lowlevel.checkpoint()
    return ["no such table", "bye"][-count:]


async def test_the_deployment_keeps_the_last_lines() -> None:
    feed, command, new = start_failing_update(LEVEL)
    feed.accepted(await attach_failed_replica_logs(command, feed.state, read_error_lines))
    (deployment,) = feed.state.deployments.values()
    reported = FailedReplica(
        container_id=new.id,
        node_id=str(new.node_id),
        message="exited with 1",
        last_lines=["no such table", "bye"],
    )
    assert deployment.failed_replicas == (reported,)


async def test_the_field_is_omitted_while_older_nodes_are_in_the_cluster() -> None:
    """They would refuse the entry, so the deployment would never fail."""
    feed, command, _ = start_failing_update(2)
    assert await attach_failed_replica_logs(command, feed.state, read_error_lines) == command


@pytest.mark.parametrize("patience_s", [0.5, 100.0])
async def test_a_node_that_does_not_respond_does_not_delay_the_rollback(
    patience_s: float, autojump_clock: trio.testing.MockClock
) -> None:
    feed, command, new = start_failing_update(LEVEL)

    async def slow(task: Task, count: int) -> Sequence[str]:
        await trio.sleep(patience_s)
        return ["late"]

    reported = await attach_failed_replica_logs(command, feed.state, slow)
    assert trio.current_time() <= READ_TIMEOUT_S
    assert [replica.container_id for replica in reported.failed_replicas] == [new.id]
    assert reported.failed_replicas[0].last_lines == (["late"] if patience_s < READ_TIMEOUT_S else [])


def test_number_and_length_of_the_lines_are_limited() -> None:
    assert truncate_log_tail([str(number) for number in range(100)]) == [
        str(number) for number in range(100 - LINES, 100)
    ]
    assert truncate_log_tail(["x" * 1500, "y" * 1500, "z"]) == ["y" * 1500, "z"]
    assert truncate_log_tail(["x" * 100_000]) == ["x" * TEXT_LENGTH + "…"]
    assert truncate_log_tail([]) == []
