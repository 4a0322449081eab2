"""Tests that replicas with a `host` mode port stay on their nodes, because clients reach them only there."""

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.service import ServicePort
from consensus.model.update_strategy import BlueGreen, Canary, RollingUpdate
from hivemind.orchestrator.apps import deployment_transitions
from tests.consensus.apply.test_deployment import advance_deployment
from tests.consensus.making import Feed, running, spec
from tests.hivemind.orchestrator.test_node_ports import cluster, run_reconcile_rounds

OWN = [Port(80, 8080, mode="host")]
NODES = ["n3", "n4"]
"""Not those that the scheduler would choose."""


def _start_app(ports: list[Port], **more) -> Feed:
    feed = cluster(4)
    feed.accepted(c.DeployApp(spec("web", 2, ports=ports, **more)))
    for task, node_id in zip(feed.tasks("web"), NODES, strict=True):
        feed.accepted(c.PlaceTasks([c.Placement(task.id, node_id)]))
        feed.report(running(), task.id)
    return feed


def _list_serving_nodes(feed: Feed) -> list[str]:
    return sorted({str(task.node_id) for task in feed.tasks("web") if feed.state.takes_traffic(task)})


@pytest.mark.parametrize("of_service", [False, True])
@pytest.mark.parametrize("strategy", [None, RollingUpdate(max_surge=2), BlueGreen(), Canary()])
def test_the_same_nodes_serve_throughout_a_restart_or_an_update(strategy, of_service: bool) -> None:
    feed = _start_app([Port(80)] if of_service else OWN)
    if of_service:
        feed.accepted(c.UpdateService(name="web", ports=[ServicePort(80, host_port=8080, mode="host")]))
    old = {task.id for task in feed.tasks("web")}
    if strategy is None:
        feed.accepted(c.RestartApp("web"))
    else:
        feed.accepted(c.CreateDeployment("web", Change(image="new"), strategy=strategy, execute=True))
    for step in range(1, 20):
        run_reconcile_rounds(feed, "web", 1, apart=False)
        feed.accepted(*deployment_transitions.plan_transitions(feed.state, 1000.0 * step))
        assert _list_serving_nodes(feed) == NODES
    assert not old & {task.id for task in feed.tasks("web") if feed.state.takes_traffic(task)}


def test_a_successor_goes_elsewhere_if_the_node_has_no_capacity_for_both() -> None:
    feed = _start_app(OWN, memory="6G")
    feed.accepted(c.RestartApp("web"))
    assert run_reconcile_rounds(feed, "web", 10) == 2
    assert all(task.generation == feed.state.apps["web"].generation for task in feed.tasks("web"))


@pytest.mark.parametrize("change", [{"mode": "host"}, {"host_address": "0.0.0.0"}])
def test_a_change_of_how_nodes_publish_a_port_and_its_rollback_replace_no_replica(change) -> None:
    before = Port(80, 8080)
    feed, after = _start_app([before]), replace(before, **change)
    old = feed.tasks("web")
    feed.accepted(c.CreateDeployment("web", Change(spec=spec("web", 2, ports=[after])), execute=True))
    app = feed.state.apps["web"]
    assert app.spec.ports == [after]
    assert not any(map(feed.state.is_outdated, old))
    advance_deployment(feed, app.rollout, DeploymentAction.FAIL)
    run_reconcile_rounds(feed, "web", 5)
    assert (feed.state.apps["web"].spec.ports, feed.tasks("web")) == ([before], old)
