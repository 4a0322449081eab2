"""Tests updates in a cluster without capacity for an additional replica."""

from typing import Any

import pytest
from msgspec.structs import replace

from api.views.deployment import deployment_message
from consensus import commands as c
from consensus.encoding.timestamp import format_utc
from consensus.model.app_spec import AppSpec
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change, DeploymentStatus, batch_size
from consensus.model.task import Health
from consensus.model.update_strategy import BlueGreen, RollingUpdate, Strategy
from hivemind.orchestrator.apps import deployment_transitions, replicas, rolling_replacement
from tests.consensus.making import Feed, running, spec
from tests.hivemind.orchestrator.test_reconcilers import cluster, place_all, serve_all

ROUNDS = 60


def _start_update_on_full_nodes(
    strategy: Strategy, app: AppSpec, nodes: int = 2, failing: int | None = None, **changed: Any
) -> Feed:
    """An update has begun on nodes that are full with two replicas each. `failing`: the index of one that fails."""
    feed = cluster(nodes)
    feed.accepted(c.DeployApp(app))
    serve_all(feed)
    if failing is not None:
        feed.report(running(health=Health.UNHEALTHY), feed.tasks()[failing].id)
    feed.accepted(c.CreateDeployment("web", Change(spec=replace(app, image="new", **changed)), strategy, execute=True))
    return feed


def _run_update(feed: Feed) -> tuple[str, set[int]]:
    """Run many rounds before the deadline of the update. Returns its outcome, and the numbers of serving replicas."""
    serving: set[int] = set()
    for _ in range(ROUNDS):
        feed.accepted(*deployment_transitions.plan_transitions(feed.state, 1000.0 + feed.fsm.index))
        for plan in (replicas.plan, rolling_replacement.plan):
            feed.accepted(*plan(feed.state, ["web"]))
            serving.add(sum(map(feed.state.serves, feed.tasks())))
        serve_all(feed)
    (deployment,) = feed.state.deployments.values()
    return deployment.status.value, serving


@pytest.mark.parametrize(
    ("strategy", "least"),
    [
        (RollingUpdate(max_unavailable=1, max_surge=1), 3),
        (RollingUpdate(max_unavailable="25%", max_surge="25%"), 3),
        (RollingUpdate(max_unavailable=2, max_surge="100%"), 2),
        (RollingUpdate(max_unavailable=1, max_surge=4), 3),
        (RollingUpdate(max_unavailable=1), 3),
        (RollingUpdate(max_unavailable=1, max_surge=1, order="start-first"), 3),
    ],
    ids=str,
)
def test_old_replicas_free_capacity_within_max_unavailable(strategy: RollingUpdate, least: int) -> None:
    """The update once waited for the unplaced successor until the deadline, although a replica could be missing."""
    status, serving = _run_update(_start_update_on_full_nodes(strategy, spec("web", 4, cpu=3)))
    assert status == DeploymentStatus.COMPLETED
    assert min(serving) == least


def test_the_only_replica_is_stopped_first_if_it_may_be_unavailable() -> None:
    status, serving = _run_update(
        _start_update_on_full_nodes(RollingUpdate(max_unavailable=1, max_surge=1), spec("web", 1, cpu=4), nodes=1)
    )
    assert (status, serving) == (DeploymentStatus.COMPLETED, {0, 1})


def test_no_replica_is_stopped_if_none_may_be_unavailable() -> None:
    for app in (spec("web", 4, cpu=3), spec("web", 4, cpu=3, min_available=4)):
        status, serving = _run_update(_start_update_on_full_nodes(RollingUpdate(max_unavailable=0, max_surge=1), app))
        assert (status, serving) == (DeploymentStatus.IN_PROGRESS, {4})


@pytest.mark.parametrize(
    ("strategy", "app", "reason"),
    [
        (
            RollingUpdate(max_surge=1),
            {},
            ", and no old replica stops first, since max_unavailable does not allow that",
        ),
        (
            RollingUpdate(max_unavailable=1, max_surge=1),
            {"min_available": "100%"},
            ", and no old replica stops first, since min_available does not allow that",
        ),
        (BlueGreen(progress_deadline="10m"), {}, ""),
    ],
)
def test_the_deployment_reports_at_once_why_it_waits(
    strategy: RollingUpdate | BlueGreen, app: dict[str, Any], reason: str
) -> None:
    feed = _start_update_on_full_nodes(strategy, spec("web", 4, cpu=3, **app))
    feed.accepted(*replicas.plan(feed.state, ["web"]), *rolling_replacement.plan(feed.state, ["web"]))
    place_all(feed)
    (deployment,) = feed.state.deployments.values()
    message = deployment_message(feed.state, feed.state.apps["web"], deployment, 1000.0 + feed.fsm.index)
    until = format_utc(max(task.created_at_s for task in feed.tasks()) + 600)
    wanted = 4 if isinstance(strategy, BlueGreen) else batch_size(strategy, 4)
    assert message == (
        f"Deploying new containers: 0 of {wanted} new replicas ready;"
        f" no node fits: 2 nodes lack cpu (need 3 cores){reason}; awaited until {until}, then it is rolled back"
    )


def test_no_old_replica_stops_while_the_new_one_waits_for_a_dependency() -> None:
    """The old replica was once stopped although its room did not help the successor."""
    strategy = RollingUpdate(max_unavailable=1, max_surge=4)
    feed = _start_update_on_full_nodes(strategy, spec("web", 4, cpu=3), depends_on=[Dependency(app="db")])
    assert _run_update(feed) == (DeploymentStatus.IN_PROGRESS, {4})
    (deployment,) = feed.state.deployments.values()
    message = deployment_message(feed.state, feed.state.apps["web"], deployment, 1000.0 + feed.fsm.index)
    assert "waits for db, which does not exist; awaited until " in message


def test_no_old_replica_stops_if_preemption_can_free_capacity() -> None:
    feed = cluster(2)
    feed.accepted(c.DeployApp(spec("low", 2, cpu=3, priority_class="low-priority")))
    feed.accepted(c.DeployApp(spec("web", 2, cpu=3)))
    serve_all(feed)
    strategy = RollingUpdate(max_unavailable=1, max_surge=2)
    feed.accepted(c.CreateDeployment("web", Change(image="new"), strategy, execute=True))
    status, serving = _run_update(feed)
    assert (status, min(serving)) == (DeploymentStatus.COMPLETED, 2)


def test_old_replicas_that_are_not_serving_free_capacity_for_the_update() -> None:
    feed = _start_update_on_full_nodes(RollingUpdate(max_surge=1), spec("web", 4, cpu=3), failing=2)
    feed.accepted(*rolling_replacement.plan(feed.state, ["web"]))
    place_all(feed)
    failing = feed.tasks()[2]
    assert rolling_replacement.plan(feed.state, ["web"]) == [c.RemoveTasks([failing.id])]


@pytest.mark.slow
def test_an_update_that_completes_without_capacity_leaves_no_old_replica() -> None:
    """The app once ran both revisions until there was room."""
    strategy = RollingUpdate(max_surge=1, on_failure="continue", progress_deadline="10s", monitor=0)
    feed = _start_update_on_full_nodes(strategy, spec("web", 4, cpu=3))
    for _ in range(20):
        feed.accepted(*deployment_transitions.plan_transitions(feed.state, 1000.0 + feed.fsm.index + 20))
        _run_update(feed)
    (deployment,) = feed.state.deployments.values()
    assert deployment.status is DeploymentStatus.COMPLETED
    assert {feed.state.resolve_task_spec(task).image for task in feed.tasks()} == {"new"}
