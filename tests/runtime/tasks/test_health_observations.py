"""Tests which replicas wait for their ports to open, also after an upgrade or a daemon restart."""

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.app import ObservedPorts
from consensus.model.app_spec import STACK_LABEL, Port
from consensus.model.health_check import HealthCheck
from consensus.model.task import Health
from consensus.queries.apps.awaited_ports import AwaitedPorts, find_awaited_ports
from consensus.queries.apps.expected_ports import find_expected_ports
from runtime.tasks.lifecycle_effects import StartPortCheck
from runtime.tasks.lifecycle_inputs import AllowedActions, ContainerListed, PortsProbed, TaskAssigned
from tests.consensus.making import Feed, spec
from tests.runtime.tasks.test_transitions import Bench, container

AWAITED = AwaitedPorts(replica="web-1", tcp=frozenset([80]))


def publish(feed, name, host_port, **more):
    protocol = more.pop("protocol", "tcp")
    feed.accepted(c.DeployApp(spec(name, ports=[Port(80, host_port, protocol)], **more)))
    return feed.tasks(name)[0]


def test_only_apps_deployed_by_this_version_wait_for_a_published_tcp_port():
    feed = Feed(level=3)
    stored = publish(feed, "stored", 8000)
    assert find_awaited_ports(feed.state, stored) is None
    feed.accepted(c.RaiseFeatureLevel(LEVEL))
    assert not find_awaited_ports(feed.state, stored).holds_traffic
    web = publish(feed, "web", 8001)
    assert find_awaited_ports(feed.state, web) == AWAITED
    free = [
        publish(feed, "inner", None),
        publish(feed, "dns", 8002, protocol="udp"),
        publish(feed, "disabled", 8003, health_check=HealthCheck(disable=True)),
    ]
    assert [find_awaited_ports(feed.state, task) for task in free] == [None] * 3


@pytest.mark.parametrize(("declared", "previous"), [([80], {80, 90}), ([], {80, 81, 90}), ([80, 81], {80, 81, 90})])
def test_a_successor_expects_the_former_ports_except_those_that_the_spec_has_dropped(declared, previous):
    feed, labels = Feed(), {STACK_LABEL: "default"}
    feed.accepted(c.DeployApp(spec("web", labels=labels, ports=[Port(80), Port(81)])))
    observed = ObservedPorts(app="web", ports=(80, 81, 90), declared=(80, 81))
    (task,) = feed.tasks("web")
    changed = replace(feed.state.specs["web", task.revision], ports=list(map(Port, declared)))
    state = replace(
        feed.state,
        observed_ports=feed.state.observed_ports.set("web", observed),
        specs=feed.state.specs.set(("web", task.revision), changed),
    )
    assert find_expected_ports(state, task).previous == previous
    assert find_expected_ports(replace(state, cluster=replace(state.cluster, feature_level=6)), task) is None


def adopt_running_container(ports, status=None):
    """Return a new daemon's lifecycle that has found the running container."""
    bench = Bench()
    task = bench.task if status is None else replace(bench.task, status=status)
    desired = TaskAssigned(task, bench.spec, awaited_ports=ports)
    bench.give(AllowedActions(True, True), desired, ContainerListed(container()))
    return bench


@pytest.mark.parametrize("holds_traffic", [True, False])
def test_a_replica_serves_when_its_port_listens_or_the_wait_has_expired(holds_traffic):
    bench = adopt_running_container(replace(AWAITED, holds_traffic=holds_traffic))
    assert bench.status.serves is bench.only(StartPortCheck).serves is not holds_traffic
    bench.give(PortsProbed(0, Health.HEALTHY))
    assert (bench.status.health, bench.status.message) == (Health.NONE, "")


def test_a_new_daemon_continues_the_wait_and_removes_no_traffic():
    waiting = adopt_running_container(AWAITED).status
    adopted = adopt_running_container(AWAITED, waiting)
    assert (adopted.status, adopted.only(StartPortCheck).serves) == (waiting, False)
    adopted = adopt_running_container(AWAITED, replace(waiting, health=Health.HEALTHY, message=""))
    assert (adopted.status.health, adopted.only(StartPortCheck).serves) == (Health.NONE, True)
