"""Tests the node condition that reports published ports that cannot be opened."""

import errno

from consensus.model.node import ConditionKind, NodeCondition
from consensus.model.published_port import PublishedPort
from runtime.network.port_failures import MAX_REPORTED_PORTS, PortOpenFailureReporter
from runtime.node.conditions import NodeConditions

WEB = PublishedPort(80, "tcp")
IN_USE = OSError(errno.EADDRINUSE, "in use")


def make_failure_reporter(conditions: NodeConditions) -> PortOpenFailureReporter:
    return PortOpenFailureReporter(conditions, lambda port: "web" if port == WEB else None)


def join_condition_messages(conditions: NodeConditions) -> str:
    return "".join(condition.message for condition in conditions.all())


async def test_a_privileged_port_is_reported_at_once() -> None:
    conditions = NodeConditions()
    ports = make_failure_reporter(conditions)
    ports.record_failure(WEB, OSError(errno.EACCES, "denied"))
    message = (
        "port 80/tcp of web cannot be opened: permission denied"
        " (the daemon must be root, or have CAP_NET_BIND_SERVICE, for a port below 1024)"
    )
    assert conditions.all() == (NodeCondition(kind=ConditionKind.PORT_CLOSED, message=message),)
    ports.resolved(WEB)
    assert conditions.all() == ()


async def test_a_port_that_moves_between_apps_is_not_reported() -> None:
    conditions = NodeConditions()
    ports = make_failure_reporter(conditions)
    ports.record_failure(WEB, IN_USE)
    ports.resolved(WEB)
    ports.record_failure(WEB, IN_USE)
    assert join_condition_messages(conditions) == ""
    ports.record_failure(WEB, IN_USE)
    assert join_condition_messages(conditions) == "port 80/tcp of web cannot be opened: address already in use"


async def test_further_ports_are_only_counted() -> None:
    conditions = NodeConditions()
    ports = make_failure_reporter(conditions)
    for number in range(MAX_REPORTED_PORTS + 5):
        for _ in range(2):
            ports.record_failure(PublishedPort(9000 + number, "udp"), IN_USE)
    assert join_condition_messages(conditions).startswith("port 9000/udp cannot be opened: address already in use; ")
    assert join_condition_messages(conditions).endswith("; 5 more")
