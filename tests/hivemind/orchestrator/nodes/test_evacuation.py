"""Tests that responsive nodes that cannot start containers get no new tasks and are evacuated after a delay."""

import pytest

from consensus import commands as c
from consensus.model.alert import Severity
from consensus.model.mounts import VolumeMount
from consensus.model.node import ConditionKind, NodeCondition
from consensus.model.task import Health, Task
from consensus.model.volume import Volume
from consensus.outcomes import Refusal
from hivemind.orchestrator.alerts import failure_alerts
from hivemind.orchestrator.apps import replicas, rolling_replacement
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.nodes import evacuation
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from tests.consensus.making import Feed, running, spec
from tests.hivemind.orchestrator.test_reconcilers import cluster, serve_all

CONFIG = OrchestratorConfig()
ENGINE = NodeCondition(kind=ConditionKind.ENGINE_UNAVAILABLE, message="no response from the engine")
DISK = NodeCondition(kind=ConditionKind.DISK_FULL, message="/data has 0 bytes left")
PORT = NodeCondition(kind=ConditionKind.PORT_CLOSED, message="port 80/tcp: permission denied")


def report_conditions(feed: Feed, *found: NodeCondition, node: str = "n1") -> None:
    feed.accepted(c.ReportConditions(node, f"{node}-1", found))


def evacuate(feed: Feed, node: str = "n1") -> None:
    obstacle = feed.state.nodes[node].obstacle
    assert obstacle is not None
    due_s = obstacle.since_s + CONFIG.restart_grace_s
    assert evacuation.find_next_evacuation_s(feed.state, CONFIG) == due_s
    assert evacuation.plan_evacuations(feed.state, CONFIG, due_s - 0.1) == []
    commands = evacuation.plan_evacuations(feed.state, CONFIG, due_s)
    assert commands == [c.EvacuateNode(node)]
    feed.accepted(*commands)
    assert evacuation.plan_evacuations(feed.state, CONFIG, due_s) == []


def reconcile_until_stable(feed: Feed) -> None:
    """Plan until nothing is left to do for `web`. Replicas begin to serve on nodes that can start them."""
    for _ in range(30):
        commands: list[c.AnyCommand] = [
            *replicas.plan(feed.state, ["web"]),
            *rolling_replacement.plan(feed.state, ["web"]),
        ]
        commands = commands or [*placement.plan(feed.state, NodeLoadAndCoordinates())]
        if not commands:
            return
        feed.accepted(*commands)
        for task in feed.tasks():
            node = feed.state.nodes.get(task.node_id or "")
            if node is not None and node.obstacle is None and task.wanted and not task.serving:
                feed.report(running(), task.id)
    raise AssertionError("it does not come to an end")


def list_tasks_on(feed: Feed, node: str) -> list[Task]:
    return [task for task in feed.tasks() if task.wanted and task.node_id == node]


@pytest.mark.parametrize(
    ("condition", "words"),
    [(ENGINE, "1 node with condition engine_unavailable"), (DISK, "1 node with condition disk_full")],
)
def test_no_task_is_placed_on_an_unfit_node_and_the_message_gives_the_reason(
    condition: NodeCondition, words: str
) -> None:
    feed = cluster(1)
    report_conditions(feed, condition)
    feed.accepted(c.DeployApp(spec("web")))
    reconcile_until_stable(feed)
    (task,) = feed.tasks()
    assert (task.node_id, task.placement_message) == (None, f"no node fits: {words}")
    report_conditions(feed)
    reconcile_until_stable(feed)
    assert feed.tasks()[0].node_id == "n1"


def test_a_closed_port_does_not_reject_tasks() -> None:
    feed = cluster(1)
    report_conditions(feed, PORT)
    assert feed.state.nodes["n1"].schedulable


def test_replicas_leave_a_node_without_engine_and_the_app_keeps_serving() -> None:
    feed = cluster(3)
    feed.accepted(c.DeployApp(spec("web", 6)))
    serve_all(feed)
    report_conditions(feed, ENGINE)
    reconcile_until_stable(feed)
    assert len(list_tasks_on(feed, "n1")) == 2
    evacuate(feed)
    for _ in range(20):
        assert len([task for task in feed.tasks() if feed.state.serves(task)]) >= 6
        commands = [*replicas.plan(feed.state, ["web"]), *rolling_replacement.plan(feed.state, ["web"])]
        feed.accepted(*commands, *placement.plan(feed.state, NodeLoadAndCoordinates()))
        for task in feed.tasks():
            if task.node_id in ("n2", "n3") and task.wanted:
                feed.report(running(), task.id)
    assert [len(list_tasks_on(feed, node)) for node in ("n1", "n2", "n3")] == [0, 3, 3]


def test_replicas_that_ended_with_their_engine_are_replaced_at_once() -> None:
    feed = cluster(2)
    feed.accepted(c.DeployApp(spec("web", 8)))
    serve_all(feed)
    report_conditions(feed, ENGINE)
    feed.report(running(health=Health.UNKNOWN), *[task.id for task in list_tasks_on(feed, "n1")])
    evacuate(feed)
    feed.accepted(*rolling_replacement.plan(feed.state, ["web"]))
    feed.accepted(*replicas.plan(feed.state, ["web"]))
    assert list_tasks_on(feed, "n1") == []
    assert len([task for task in feed.tasks() if task.wanted]) == 8


def test_replicas_with_local_data_or_that_must_not_run_twice_stay() -> None:
    feed = cluster(2)
    feed.accepted(c.CreateVolume(Volume(name="data", created_at_s=1.0)))
    feed.accepted(c.DeployApp(spec("db", volumes=[VolumeMount(name="data", mount_path="/data")])))
    feed.accepted(c.DeployApp(spec("once", keep_lost=True)))
    for name in ("db", "once"):
        (task,) = feed.tasks(name)
        feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]))
        feed.report(running(health=Health.UNKNOWN), task.id)
    report_conditions(feed, ENGINE)
    evacuate(feed)
    assert replicas.plan(feed.state, ["db", "once"]) == []
    assert rolling_replacement.plan(feed.state, ["db", "once"]) == []


def test_only_replicas_that_do_not_serve_leave_a_node_with_a_full_disk() -> None:
    feed = cluster(2)
    feed.accepted(c.DeployApp(spec("web", 4)))
    serve_all(feed)
    failing, serving = list_tasks_on(feed, "n1")
    report_conditions(feed, DISK)
    feed.report(running(health=Health.UNHEALTHY), failing.id)
    evacuate(feed)
    reconcile_until_stable(feed)
    assert list_tasks_on(feed, "n1") == [serving]
    assert len(list_tasks_on(feed, "n2")) == 3


def test_evacuation_needs_another_node_and_ends_with_the_condition() -> None:
    feed = cluster(2)
    report_conditions(feed, ENGINE)
    report_conditions(feed, ENGINE, node="n2")
    assert evacuation.plan_evacuations(feed.state, CONFIG, 1e9) == []
    report_conditions(feed, node="n2")
    evacuate(feed)
    report_conditions(feed, ENGINE, PORT)
    assert feed.state.nodes["n1"].evacuated
    report_conditions(feed, PORT)
    assert not feed.state.nodes["n1"].evacuated
    assert isinstance(feed(c.EvacuateNode("n1")), Refusal)


def test_each_condition_has_an_alert_with_node_and_cause() -> None:
    feed = cluster(2)
    report_conditions(feed, ENGINE, DISK, PORT)
    feed.accepted(*failure_alerts.plan_failure_alerts(feed.state, (), 2000.0))
    assert {alert.id: (alert.severity, alert.resource, alert.message) for alert in feed.state.alerts.values()} == {
        "engine-unavailable.n1": (
            Severity.CRITICAL,
            "node/n1",
            "node n1: no response from the engine; start the engine on that machine, usually with `systemctl start"
            " docker`",
        ),
        "disk-full.n1": (Severity.CRITICAL, "node/n1", "node n1: /data has 0 bytes left"),
        "port-closed.n1": (Severity.WARNING, "node/n1", "node n1: port 80/tcp: permission denied"),
    }
    assert failure_alerts.plan_failure_alerts(feed.state, (), 2000.0) == []
    report_conditions(feed, PORT)
    feed.accepted(*failure_alerts.plan_failure_alerts(feed.state, (), 2001.0))
    assert list(feed.state.alerts) == ["port-closed.n1"]


def test_a_condition_keeps_its_start_time_and_reports_of_earlier_runs_are_refused() -> None:
    feed = cluster(1)
    report_conditions(feed, ENGINE)
    (first,) = feed.state.nodes["n1"].conditions
    report_conditions(feed, NodeCondition(kind=ENGINE.kind, message="still none"), DISK)
    again, disk = feed.state.nodes["n1"].conditions
    assert (again.since_s, again.message) == (first.since_s, "still none")
    assert disk.since_s > first.since_s
    assert isinstance(feed(c.ReportConditions("n1", "earlier", ())), Refusal)
