"""Tests that apps with `restart` in `depends_on` restart only after their dependency is updated or restarted."""

from msgspec.structs import replace

from consensus import commands as c
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change
from consensus.model.task import TaskState
from hivemind.orchestrator.apps import deployment_transitions, replicas, rolling_replacement
from hivemind.orchestrator.apps.restart_dependents import DependentRestartPlanner
from tests.consensus.making import Feed, spec
from tests.hivemind.orchestrator.apps.test_secret_config_redeploys import make_cluster
from tests.hivemind.orchestrator.test_reconcilers import serve_all


def reconcile_and_list_restarts(feed: Feed) -> list[str]:
    """Lets the leader do all that it finds, and returns the apps that it restarted, in this order."""
    followers, names = DependentRestartPlanner(), []
    for _ in range(40):
        restarts = followers.plan(feed.state, feed.state.apps)
        names += [command.name for command in restarts]
        found = [*restarts, *deployment_transitions.plan_transitions(feed.state, 1060.0 + feed.fsm.index)]
        if not found:
            found = [
                *replicas.plan(feed.state, feed.state.apps),
                *rolling_replacement.plan(feed.state, feed.state.apps),
            ]
        if not found:
            return names
        feed.accepted(*found)
        serve_all(feed)
    raise AssertionError("the leader does not come to rest")


def test_an_app_restarts_after_its_dependency() -> None:
    feed = make_cluster()
    feed.accepted(c.DeployApp(spec("db", 2)))
    feed.accepted(c.DeployApp(spec("web", 2, depends_on=[Dependency(app="db", restart=True)])))
    feed.accepted(c.DeployApp(spec("other", 1, depends_on=[Dependency(app="db")])))
    serve_all(feed)
    assert reconcile_and_list_restarts(feed) == []

    feed.accepted(c.RestartApp(name="db"))
    assert DependentRestartPlanner().plan(feed.state, feed.state.apps) == [], "first db itself"
    assert reconcile_and_list_restarts(feed) == ["web"]

    feed.accepted(c.CreateDeployment(app="db", change=Change(image="new"), execute=True))
    assert reconcile_and_list_restarts(feed) == ["web"]

    (first, _) = feed.tasks("db")
    feed.report(replace(first.status, state=TaskState.FAILED, final=True), first.id)
    assert reconcile_and_list_restarts(feed) == [], "a crash"
    feed.accepted(c.ScaleApp(name="db", replicas=3))
    assert reconcile_and_list_restarts(feed) == []


def test_an_app_and_its_dependent_can_be_updated_at_once() -> None:
    feed = make_cluster()
    feed.accepted(c.DeployApp(spec("db", 1)))
    feed.accepted(c.DeployApp(spec("web", 1, depends_on=[Dependency(app="db", restart=True)])))
    serve_all(feed)
    for name in ("db", "web"):
        feed.accepted(c.CreateDeployment(app=name, change=Change(image="new"), execute=True))
    assert reconcile_and_list_restarts(feed) == ["web"]
