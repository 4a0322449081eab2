"""Tests an app's volumes, services and dependencies during updates and rollbacks."""

from typing import Any

from consensus import commands as c
from consensus.model.dependency import Dependency
from consensus.model.deployment import DeploymentAction
from consensus.model.mounts import VolumeMount
from consensus.model.update_strategy import RollingUpdate
from consensus.outcomes import Refusal
from hivemind.orchestrator.apps import replicas, rolling_replacement
from tests.consensus.apply.test_deployment import advance_deployment, begin
from tests.consensus.making import Feed, spec
from tests.hivemind.orchestrator.test_reconcilers import cluster, serve_all


def _make_cluster_with_app(**more: Any) -> Feed:
    feed = cluster(3)
    feed.accepted(c.DeployApp(spec("web", 3, **more)))
    serve_all(feed)
    return feed


def _begin_update(feed: Feed, **more: Any) -> str:
    return begin(feed, RollingUpdate(max_surge="100%"), image=None, spec=spec("web", 3, **more))


def _reconcile(feed: Feed) -> None:
    for _ in range(5):
        feed.accepted(*replicas.plan(feed.state, ["web"]), *rolling_replacement.plan(feed.state, ["web"]))
        serve_all(feed)


DATA = [VolumeMount("data", "/data")]


def test_a_volume_added_by_an_update_is_on_one_node() -> None:
    """The first replica with the volume must fix its node; otherwise each node would create a volume of its own."""
    feed = _make_cluster_with_app()
    deployment_id = _begin_update(feed, volumes=DATA)
    _reconcile(feed)
    assert {task.node_id for task in feed.tasks()} == {feed.state.volumes["data"].node_id}
    advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE, DeploymentAction.COMPLETE)


def test_a_rollback_creates_a_volume_that_was_deleted_after_the_update() -> None:
    feed = _make_cluster_with_app(volumes=DATA)
    deployment_id = _begin_update(feed)
    _reconcile(feed)
    advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE, DeploymentAction.COMPLETE)
    feed.accepted(c.DeleteVolume("data", force=False), c.RollbackDeployment(deployment_id))
    _reconcile(feed)
    assert {task.node_id for task in feed.tasks()} == {feed.state.volumes["data"].node_id}


def test_an_update_replaces_the_service_and_a_rollback_restores_it() -> None:
    feed = _make_cluster_with_app(service="one")
    deployment_id = _begin_update(feed, service="two")
    assert set(feed.state.services) == {"one"}
    advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE)
    assert set(feed.state.services) == {"two"}
    advance_deployment(feed, deployment_id, DeploymentAction.FAIL)
    assert set(feed.state.services) == {"one"}


def test_a_rollback_that_would_create_a_dependency_cycle_is_refused() -> None:
    feed = _make_cluster_with_app(depends_on=[Dependency(app="db")])
    deployment_id = _begin_update(feed, env={"A": "1"})
    advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE, DeploymentAction.COMPLETE)
    feed.accepted(c.DeployApp(spec("db", 1, depends_on=[Dependency(app="web")])))
    outcome = feed(c.RollbackDeployment(deployment_id))
    assert isinstance(outcome, Refusal)
    assert outcome.message == "depends_on: web waits for db waits for web"
