"""Tests global apps, which run one replica on each eligible node.

test_reconcilers.py tests that the plan is idempotent.
"""

from typing import Any

from consensus import commands as c
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Change
from consensus.model.node import NodeStatus, Taint
from consensus.outcomes import Refusal, RefusalCode
from hivemind.orchestrator.apps import deployment_transitions, global_apps, replicas, rolling_replacement
from hivemind.orchestrator.nodes import rescheduling
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.placing.dry_run import dry_run
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from tests.consensus.making import Feed, facts, running, spec

SILENCE = NodeLoadAndCoordinates()


def make_global_spec(**more: Any) -> AppSpec:
    return spec("agent", mode="global", **more)


def reconcile_until_stable(feed: Feed) -> None:
    """Run the leader and the agents until nothing is left to do."""
    for _ in range(60):
        state, wall_s = feed.state, 1000.0 + feed.fsm.index + 10
        commands: list[c.AnyCommand] = [
            *rescheduling.plan(state, wall_s),
            *global_apps.plan_global_app_nodes(state, state.apps),
            *deployment_transitions.plan_transitions(state, wall_s),
            *replicas.plan(state, state.apps),
        ]
        commands = commands or [*rolling_replacement.plan(state, state.apps)]
        commands += placement.plan(state, SILENCE)
        for task in state.tasks.values():
            node = None if task.node_id is None else state.nodes[task.node_id]
            if node is None or not node.tasks_count_as_alive:
                continue
            if not task.wanted:
                commands.append(c.ReportTasks(node.id, [], [task.id]))
            elif not task.serving:
                commands.append(c.ReportTasks(node.id, [c.TaskReport(task.id, running())]))
        if not commands:
            return
        feed(commands[0])
        for command in commands[1:]:
            feed(command)
    raise AssertionError("it does not settle")


def list_task_nodes(feed: Feed, app: str = "agent") -> list[str]:
    return sorted(str(task.node_id) for task in feed.tasks(app) if task.wanted)


def deploy_global_app(nodes: int = 3, **more: Any) -> Feed:
    feed = Feed()
    feed.add_nodes(nodes)
    feed.accepted(c.DeployApp(make_global_spec(**more)))
    reconcile_until_stable(feed)
    return feed


def add_node(feed: Feed, number: int, **labels: str) -> str:
    name, about = f"n{number}", facts(number, **labels)
    feed.accepted(c.AddNode(name, about), c.StartNode(name, boot_id=f"{name}-1", facts=about))
    return name


def test_every_node_has_one_replica_and_so_do_new_nodes() -> None:
    feed = deploy_global_app(3, cpu=0.1)
    assert list_task_nodes(feed) == ["n1", "n2", "n3"]
    assert feed.state.apps["agent"].spec.replicas == 3
    add_node(feed, 4)
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n1", "n2", "n3", "n4"]


def test_only_nodes_that_fit_have_a_replica() -> None:
    feed = Feed()
    for number in (1, 2):
        add_node(feed, number, role="edge")
    add_node(feed, 3)
    feed.accepted(c.DeployApp(make_global_spec(node_affinity="role=edge")))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n1", "n2"]
    feed.accepted(c.LabelNode("n1", {"role": "core"}), c.LabelNode("n3", {"role": "edge"}))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n2", "n3"]
    feed.accepted(c.LabelNode("n2", {}, [Taint("gpu", effect="NoExecute")]))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n3"]


def test_replicas_stay_during_maintenance_but_leave_a_draining_node() -> None:
    feed = deploy_global_app(4)
    feed.accepted(c.LabelNode("n1", {}, [Taint("t")]), c.SetMaintenance("n2", enable=True))
    feed.accepted(c.SetMaintenance("n3", enable=True, drain=True))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n1", "n2", "n4"]
    feed.accepted(c.SetMaintenance("n3", enable=False))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n1", "n2", "n3", "n4"]


def test_a_lost_node_loses_its_replica_after_a_while_and_gets_a_new_one_when_it_is_back() -> None:
    feed = deploy_global_app(3)
    feed.accepted(c.SetNodeStatus("n2", expected=NodeStatus.READY, status=NodeStatus.LOST))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n1", "n2", "n3"]
    feed.accepted(*rescheduling.plan(feed.state, feed.state.nodes["n2"].status_since_s + rescheduling.GRACE_S))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n1", "n3"]
    feed.accepted(c.SetNodeStatus("n2", expected=NodeStatus.LOST, status=NodeStatus.READY))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n1", "n2", "n3"]


def test_a_singleton_replica_waits_for_its_node() -> None:
    feed = deploy_global_app(2, keep_lost=True)
    before = {task.id for task in feed.tasks("agent")}
    feed.accepted(c.SetNodeStatus("n2", expected=NodeStatus.READY, status=NodeStatus.LOST))
    reconcile_until_stable(feed)
    assert {task.id for task in feed.tasks("agent")} == before


def test_a_rollout_replaces_each_replica_on_its_node_even_in_maintenance() -> None:
    feed = deploy_global_app(4)
    feed.accepted(c.SetMaintenance("n4", enable=True))
    feed.accepted(c.CreateDeployment("agent", Change(image="new"), execute=True))
    reconcile_until_stable(feed)
    app = feed.state.apps["agent"]
    assert (app.rollout, app.spec.image, app.spec.replicas) == ("", "new", 4)
    assert list_task_nodes(feed) == ["n1", "n2", "n3", "n4"]
    assert {task.revision for task in feed.tasks("agent")} == {app.revision}


def test_a_rollout_continues_while_nodes_join_and_are_lost() -> None:
    feed = deploy_global_app(3)
    feed.accepted(c.CreateDeployment("agent", Change(image="new"), execute=True))
    add_node(feed, 4)
    feed.accepted(c.SetNodeStatus("n1", expected=NodeStatus.READY, status=NodeStatus.LOST))
    reconcile_until_stable(feed)
    app = feed.state.apps["agent"]
    assert (app.rollout, app.spec.image, app.spec.replicas) == ("", "new", 3)
    assert list_task_nodes(feed) == ["n2", "n3", "n4"]


def test_a_pending_replica_reports_why_its_node_does_not_fit() -> None:
    feed = Feed()
    feed.add_nodes(1)
    add_node(feed, 2)
    feed.accepted(c.DeployApp(spec("big", cpu=5)), c.DeployApp(make_global_spec(cpu=3)))
    feed.accepted(*placement.plan(feed.state, SILENCE))
    feed.accepted(*global_apps.plan_global_app_nodes(feed.state, ["agent"]))
    feed.accepted(*placement.plan(feed.state, SILENCE))
    (waiting,) = [task for task in feed.tasks("agent") if task.node_id is None]
    assert waiting.placement_message == f"bound to {waiting.bound_to}: no node fits: 1 node lacks cpu (need 3 cores)"


def test_scaling_and_mode_changes_are_rejected() -> None:
    feed = deploy_global_app(2)
    refused = feed(c.ScaleApp("agent", 5))
    assert isinstance(refused, Refusal)
    assert refused.code is RefusalCode.CONFLICT
    assert "global" in refused.message
    other = feed(c.CreateDeployment("agent", Change(spec=spec("agent", 2)), execute=True))
    assert isinstance(other, Refusal)
    assert "mode" in other.message
    assert isinstance(feed(c.CreateDeployment("agent", Change(replicas=9))), Refusal)
    assert isinstance(feed(c.PlaceGlobalApp("none", [])), Refusal)


def test_a_dry_run_lists_each_node() -> None:
    feed = Feed()
    feed.add_nodes(2)
    found = dry_run(feed.state, make_global_spec(), SILENCE, 5000.0)
    assert not isinstance(found, Refusal)
    assert sorted(str(one.placement.node_id) for one in found.replicas) == ["n1", "n2"]
