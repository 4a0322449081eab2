"""Tests the start order of apps (`depends_on`), and drains that respect `min_available`."""

import pytest

from consensus import commands as c
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.job import JobSpec
from consensus.model.node import Taint
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.model.update_strategy import Canary, RollingUpdate, Simple
from consensus.outcomes import Refusal
from consensus.queries.nodes.drain import measure_drain_progress
from hivemind.orchestrator.apps import deployment_transitions, replicas, rolling_replacement
from hivemind.orchestrator.apps.rollout_limits import compute_rollout_limits
from tests.consensus.making import Feed, running, spec
from tests.hivemind.orchestrator.test_reconcilers import cluster, place_all, serve_all

ON_DB = [Dependency(app="db")]


def _list_placement_messages(feed: Feed, app: str) -> set[str]:
    return {task.placement_message for task in feed.tasks(app)}


def test_an_app_is_placed_when_its_dependencies_are_healthy() -> None:
    feed = cluster(2)
    feed.accepted(c.DeployApp(spec("web", 2, depends_on=ON_DB)))
    place_all(feed)
    assert _list_placement_messages(feed, "web") == {"waits for db, which does not exist"}
    feed.accepted(c.DeployApp(spec("db", 2)))
    place_all(feed)
    assert _list_placement_messages(feed, "web") == {"waits for db (0 of 2 healthy)"}
    first, second = feed.tasks("db")
    feed.report(running(), first.id)
    feed.report(running(health=Health.STARTING), second.id)
    place_all(feed)
    assert _list_placement_messages(feed, "web") == {"waits for db (1 of 2 healthy)"}
    feed.report(running(), second.id)
    place_all(feed)
    assert all(task.node_id for task in feed.tasks("web"))


def test_min_available_replicas_of_a_dependency_are_enough() -> None:
    feed = cluster(2)
    started = [Dependency(app="db", condition="started")]
    feed.accepted(
        c.DeployApp(spec("db", 2, min_available=1)),
        c.DeployApp(spec("web", 1, depends_on=started)),
        c.DeployApp(spec("api", 1, depends_on=ON_DB)),
    )
    place_all(feed)
    first, _ = feed.tasks("db")
    feed.report(running(health=Health.STARTING), first.id)
    place_all(feed)
    assert feed.tasks("web")[0].node_id
    assert not feed.tasks("api")[0].node_id
    feed.report(running(), first.id)
    place_all(feed)
    assert feed.tasks("api")[0].node_id


def test_only_the_start_waits_for_dependencies() -> None:
    feed = cluster(2)
    feed.accepted(c.DeployApp(spec("db", 1)), c.DeployApp(spec("web", 1, depends_on=ON_DB)))
    serve_all(feed)
    serve_all(feed)
    feed.report(running(health=Health.UNHEALTHY), feed.tasks("db")[0].id)
    feed.accepted(c.ScaleApp("web", 3))
    place_all(feed)
    assert all(task.node_id for task in feed.tasks("web"))


def _start_stack(condition="healthy") -> Feed:
    feed = cluster(2)
    feed.accepted(
        c.DeployApp(spec("db", 1)), c.DeployApp(spec("web", 1, depends_on=[Dependency(app="db", condition=condition)]))
    )
    serve_all(feed)
    serve_all(feed)
    return feed


def _start_update(feed: Feed, **strategies) -> None:
    for name, strategy in strategies.items():
        feed.accepted(c.CreateDeployment(name, Change(image="new"), strategy, execute=True))
    feed.accepted(*rolling_replacement.plan(feed.state, strategies))
    place_all(feed)


def _find_new(feed: Feed, app: str):
    (task,) = [task for task in feed.tasks(app) if task.revision != feed.state.apps[app].revision]
    return task


@pytest.mark.parametrize("condition", ["healthy", "started"])
@pytest.mark.parametrize("strategy", [RollingUpdate(), RollingUpdate(max_surge=0, max_unavailable=1), Simple()])
def test_an_update_does_not_start_against_a_dependency_that_is_being_replaced(condition, strategy) -> None:
    feed = _start_stack(condition)
    _start_update(feed, db=strategy, web=RollingUpdate())
    assert _find_new(feed, "web").placement_message == f"waits for db (0 of 1 {condition})"
    assert any(task.serving for task in feed.tasks("web"))


def test_an_update_gets_its_whole_deadline_after_that_of_its_dependency() -> None:
    feed = _start_stack()
    _start_update(feed, db=RollingUpdate(), web=RollingUpdate())
    db = _find_new(feed, "db")
    started_s = db.created_at_s + 500
    feed(c.ReportTasks(db.node_id, [c.TaskReport(db.id, running())]), time_s=started_s)
    place_all(feed)
    assert _find_new(feed, "web").node_id
    fails = [
        any(
            each.move is DeploymentAction.FAIL
            for each in deployment_transitions.plan_transitions(feed.state, started_s + s)
        )
        for s in (500, 700)
    ]
    assert fails == [False, True]


def test_an_update_does_not_wait_for_a_canary() -> None:
    feed = _start_stack()
    _start_update(feed, db=Canary(), web=RollingUpdate())
    assert _find_new(feed, "web").node_id


def test_a_lost_replica_does_not_wait_for_the_update_of_a_dependency() -> None:
    feed = _start_stack()
    _start_update(feed, db=RollingUpdate())
    feed.accepted(c.RemoveTasks([feed.tasks("web")[0].id]))
    feed.accepted(*replicas.plan(feed.state, ["web"]))
    place_all(feed)
    assert [bool(task.node_id) for task in feed.tasks("web") if task.wanted] == [True]


def test_circular_dependencies_are_refused() -> None:
    feed = cluster(1)
    feed.accepted(
        c.DeployApp(spec("web", 1, depends_on=[Dependency(app="api")])), c.DeployApp(spec("api", 1, depends_on=ON_DB))
    )
    outcome = feed(c.DeployApp(spec("db", 1, depends_on=[Dependency(app="web")])))
    assert isinstance(outcome, Refusal)
    assert outcome.message == "depends_on: db waits for web waits for api waits for db"
    assert [name for name, _ in spec("web", depends_on=[Dependency(app="web")] * 2).problems()] == [
        "depends_on[0].app",
        "depends_on[1].app",
        "depends_on[1].app",
    ]


def _make_draining_cluster(min_available: int | None, cpu: float = 4.0) -> Feed:
    """Three replicas on three nodes with room for one replica each. One node drains."""
    feed = cluster(3)
    feed.accepted(c.DeployApp(spec("web", 3, cpu=cpu, min_available=min_available)))
    serve_all(feed)
    feed.accepted(c.SetMaintenance("n3", enable=True, drain=True))
    for _ in range(4):
        feed.accepted(*replicas.plan(feed.state, ["web"]), *rolling_replacement.plan(feed.state, ["web"]))
        place_all(feed)
    return feed


def test_a_drain_without_capacity_elsewhere_says_what_blocks_it() -> None:
    feed = _make_draining_cluster(None)
    progress = measure_drain_progress(feed.state, feed.state.nodes["n3"])
    assert progress is not None
    assert progress.total == 1
    (one,) = progress.remaining
    assert one.blocked
    assert one.message.startswith("its replacement fits on no node: ")
    assert feed.state.tasks[one.task_id].serving


def test_a_drain_stops_replicas_that_min_available_does_not_need() -> None:
    feed = _make_draining_cluster(2)
    on_n3 = list(feed.state.list_node_tasks("n3"))
    assert [task.wanted for task in on_n3] == [False]
    progress = measure_drain_progress(feed.state, feed.state.nodes["n3"])
    assert progress is not None
    assert [one.message for one in progress.remaining] == ["stops"]
    assert measure_drain_progress(feed.state, feed.state.nodes["n1"]) is None
    feed.accepted(c.SetMaintenance("n2", enable=True, drain=True))
    for _ in range(4):
        feed.accepted(*replicas.plan(feed.state, ["web"]), *rolling_replacement.plan(feed.state, ["web"]))
        place_all(feed)
    assert [task.wanted for task in feed.state.list_node_tasks("n2")] == [True]


def test_a_rollout_respects_min_available() -> None:
    feed = cluster(2)
    feed.accepted(c.DeployApp(spec("web", 4, min_available=3)))
    serve_all(feed)
    strategy = RollingUpdate(max_unavailable=4, max_surge=0)
    feed.accepted(c.CreateDeployment("web", Change(image="new"), strategy, execute=True))
    app = feed.state.apps["web"]
    assert compute_rollout_limits(feed.state, app, feed.state.find_active_deployment(app)).unavailable == 1


@pytest.mark.parametrize("given", ["many", -1])
def test_an_invalid_min_available_is_refused(given: int | str) -> None:
    assert [name for name, _ in spec("web", min_available=given).problems()] == ["min_available"]


def test_labels_and_taints_can_be_changed_one_by_one() -> None:
    feed = cluster(1)
    feed.accepted(c.ChangeNodeLabels("n1", {"zone": "a", "disk": "ssd"}, [Taint("x", "1", "NoSchedule")]))
    feed.accepted(
        c.ChangeNodeLabels("n1", {"disk": None}, [Taint("x", "2", "NoSchedule"), Taint("x", "", "NoExecute")])
    )
    node = feed.state.nodes["n1"]
    assert node.labels == {"zone": "a"}
    assert node.taints == [Taint("x", "2", "NoSchedule"), Taint("x", "", "NoExecute")]
    feed.accepted(c.ChangeNodeLabels("n1", remove_taints=[Taint("x", "", "")]))
    assert feed.state.nodes["n1"].taints == []


def test_finished_attempts_do_not_block_a_drain() -> None:
    """They stay on the node because of their logs, and a drain once waited for them for ever."""
    feed = cluster(1)
    feed.accepted(c.CreateJob(JobSpec(name="backup", image="busybox")))
    place_all(feed)
    (task,) = feed.tasks("backup")
    feed.report(TaskStatus(state=TaskState.COMPLETED, exit_code=0), task.id)
    feed.accepted(c.SetMaintenance("n1", enable=True, drain=True))
    progress = measure_drain_progress(feed.state, feed.state.nodes["n1"])
    assert progress is not None
    assert (progress.total, progress.remaining) == (0, [])
    assert list(feed.state.list_node_tasks("n1")) == [feed.state.tasks[task.id]]
