"""Tests host network replicas: two with the same port never share a node, and updates need no spare node."""

from typing import Any

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.container_resources import Resources
from consensus.model.deployment import Change
from consensus.model.side_container import SideContainer
from consensus.model.task_wait_reasons import AwaitsPort
from consensus.outcomes import Refusal
from hivemind.orchestrator.apps import deployment_transitions, global_apps, replicas, rolling_replacement
from hivemind.orchestrator.placing import placement
from tests.consensus.making import Feed, running, spec
from tests.hivemind.orchestrator.test_reconcilers import SILENCE


def cluster(nodes: int = 3, **facts: Any) -> Feed:
    feed = Feed()
    feed.add_nodes(nodes, **facts)
    return feed


def list_placement_messages(feed: Feed) -> set[str]:
    return {task.placement_message for task in feed.state.tasks.values() if task.node_id is None}


def run_reconcile_rounds(feed: Feed, app: str, count: int = 40, *, apart: bool = True) -> int:
    """Run the leader and the agents. Returns the lowest number of serving replicas."""
    least = 99
    for _ in range(count):
        for plan in (
            lambda: global_apps.plan_global_app_nodes(feed.state, feed.state.apps),
            lambda: deployment_transitions.plan_transitions(feed.state, 1060.0 + feed.fsm.index),
            lambda: replicas.plan(feed.state, feed.state.apps),
            lambda: rolling_replacement.plan(feed.state, feed.state.apps),
            lambda: placement.plan(feed.state, SILENCE),
        ):
            feed.accepted(*plan())  # type: ignore[operator]
        for task in list(feed.state.tasks.values()):
            if task.node_id is not None and not task.wanted:
                feed.accepted(c.ReportTasks(task.node_id, [], [task.id]))
            elif task.node_id is not None and not task.serving:
                feed.report(running(), task.id)
        places = [task.node_id for task in feed.tasks(app) if task.node_id is not None]
        assert not apart or len(set(places)) == len(places), "two have the port"
        least = min(least, sum(map(feed.state.serves, feed.tasks(app))))
    return least


def test_a_port_is_used_by_one_replica_per_node() -> None:
    feed = cluster()
    feed.accepted(c.DeployApp(spec("web", 4, network_mode="host", ports=[Port(80)])))
    feed.accepted(c.DeployApp(spec("dns", 1, network_mode="host", ports=[Port(80, protocol="udp")])))
    feed.accepted(*placement.plan(feed.state, SILENCE))
    assert sorted(str(task.node_id) for task in feed.tasks("web")) == ["None", "n1", "n2", "n3"]
    assert all(task.node_id for task in feed.tasks("dns"))
    assert list_placement_messages(feed) == {"no node fits: 3 nodes where another replica has port 80/tcp"}
    feed.accepted(c.DeployApp(spec("other", 1, network_mode="host", ports=[Port(80)])))
    feed.accepted(*placement.plan(feed.state, SILENCE))
    assert list_placement_messages(feed) == {"no node fits: 3 nodes where another replica has port 80/tcp"}


def test_a_successor_reuses_the_capacity_of_all_containers_of_its_predecessor() -> None:
    feed = cluster(1)
    side = SideContainer(name="side", image="busybox", resources=Resources(memory="6G"))
    app = spec("web", network_mode="host", ports=[Port(80)], sidecars=[side])
    feed.accepted(c.DeployApp(app))
    run_reconcile_rounds(feed, "web", 5)
    feed.accepted(c.CreateDeployment("web", Change(spec=replace(app, env={"NEW": "1"})), execute=True))
    (old,) = feed.tasks("web")
    for _ in range(3):
        feed.accepted(*deployment_transitions.plan_transitions(feed.state, 1060.0 + feed.fsm.index))
        feed.accepted(*replicas.plan(feed.state, ["web"]))
        feed.accepted(*rolling_replacement.plan(feed.state, ["web"]))
        feed.accepted(*placement.plan(feed.state, SILENCE))
    (new,) = [task for task in feed.tasks("web") if task.id != old.id]
    assert new.wait == AwaitsPort(old.id, "80/tcp")


@pytest.mark.parametrize("mode", ["replicated", "global"])
def test_an_update_on_all_nodes_replaces_one_replica_after_the_other(mode: str) -> None:
    feed = cluster()
    app = spec("web", 3 if mode == "replicated" else 1, network_mode="host", ports=[Port(80)], mode=mode)
    feed.accepted(c.DeployApp(app))
    run_reconcile_rounds(feed, "web", 10)
    assert len(feed.tasks("web")) == 3
    feed.accepted(c.CreateDeployment("web", Change(spec=replace(app, env={"NEW": "1"})), execute=True))
    assert run_reconcile_rounds(feed, "web") == 2
    assert {feed.state.resolve_task_spec(task).env.get("NEW") for task in feed.tasks("web")} == {"1"}
    assert not feed.state.changing_apps


def test_an_app_may_publish_the_port_that_its_replicas_had() -> None:
    feed = cluster()
    app = spec("web", 3, network_mode="host", ports=[Port(80)])
    feed.accepted(c.DeployApp(app))
    run_reconcile_rounds(feed, "web", 10)
    published = replace(app, network_mode=None, ports=[Port(80, host_port=80)])
    feed.accepted(c.CreateDeployment("web", Change(spec=published), execute=True))
    for _ in range(40):
        for name in ("n1", "n2", "n3"):
            bound = [
                port
                for task in feed.state.list_node_tasks(name)
                for port in feed.state.resolve_task_spec(task).bound_ports
            ]
            feed.accepted(c.ReportPorts(name, boot_id=f"{name}-1", taken=tuple(bound)))
        run_reconcile_rounds(feed, "web", 1, apart=False)
    assert [feed.state.resolve_task_spec(task).network_mode for task in feed.tasks("web")] == [None] * 3
    assert not feed.state.changing_apps


def test_nothing_stops_for_a_successor_that_no_node_could_run() -> None:
    feed = cluster()
    app = spec("web", 3, network_mode="host", ports=[Port(80)])
    feed.accepted(c.DeployApp(app))
    run_reconcile_rounds(feed, "web", 10)
    feed.accepted(c.CreateDeployment("web", Change(spec=replace(app, node_affinity="disk=none")), execute=True))
    assert run_reconcile_rounds(feed, "web") == 3


def test_a_published_port_cannot_be_taken() -> None:
    feed = cluster()
    feed.accepted(c.DeployApp(spec("web", 1, ports=[Port(8080, host_port=80)])))
    refusal = feed(c.DeployApp(spec("proxy", 1, network_mode="host", ports=[Port(80)])))
    assert isinstance(refusal, Refusal)
    assert "80/tcp is published by app 'web'" in refusal.message


def test_nodes_whose_engine_lacks_a_setting_are_avoided() -> None:
    feed = cluster(2, engine="process")
    feed.accepted(c.DeployApp(spec("web", 1, command=["web"], read_only=True, cap_drop=["ALL"])))
    feed.accepted(c.DeployApp(spec("plain", 1, command=["plain"], user="1")))
    feed.accepted(*placement.plan(feed.state, SILENCE))
    assert list_placement_messages(feed) == {
        "no node fits: 2 nodes with the process engine, which has no read_only and no cap_drop"
    }
    assert all(task.node_id for task in feed.tasks("plain"))
