"""Tests when the proxy holds requests and when it returns the error page."""

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.dependency import Dependency
from consensus.model.http_route import HttpRoute
from consensus.model.node import NodeStatus
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.queries.network.endpoints import is_endpoint
from runtime.proxy.drain import choose_drain_timeout_s
from runtime.proxy.route_targets import HoldReason, TargetTable
from tests.consensus.making import running, spec
from tests.runtime.network.nft.overlay_state import overlay_cluster, serve

ROUTES = [HttpRoute(domain="shop.example.com")]


class Stack:
    """web needs api, which needs db. Only `subject` is on node n2."""

    def __init__(self, subject, condition="started"):
        self.feed, self.subject, self._table, self._touched = overlay_cluster(), subject, TargetTable(), set()
        self.feed.fsm.add_app_change_listener(self._touched.update)
        api = {"depends_on": [Dependency(app="db", condition=condition)]}
        web = {"depends_on": [Dependency(app="api")], "routes": ROUTES}
        for number, (name, fields) in enumerate({"db": {}, "api": api, "web": web}.items(), 2):
            serve(self.feed, name, {f"10.244.0.{number}": "n2" if name == subject else "n1"}, **fields)
        self.task = self.feed.tasks(subject)[0].id
        assert self.read_hold() is HoldReason.NONE

    def read_hold(self):
        self._table.update(self.feed.state, self._table.find_affected_apps(self.feed.state, self._touched))
        self._touched.clear()
        return self._table.targets[0].hold

    def remove(self):
        self.feed.accepted(c.RemoveTasks([self.task]))

    def replace(self, status):
        self.remove()
        self.feed.accepted(c.CreateTasks(self.subject, [1]))
        (new,) = self.feed.state.unplaced_task_ids
        self.feed.accepted(c.PlaceTasks([c.Placement(new, "n2")]))
        self.feed.report(status, new)

    def lose_node(self):
        self.feed.accepted(c.SetNodeStatus("n2", NodeStatus.READY, NodeStatus.LOST))

    def lose_only_fitting_node(self):
        self.lose_node()
        self.feed.accepted(c.CreateTasks(self.subject, [1]))
        (new,) = self.feed.state.unplaced_task_ids
        self.feed.accepted(c.PlaceTasks([c.Placement(new, None, "no node fits")]))


EVENTS = {
    "removed": (Stack.remove, True),
    "starting": (lambda stack: stack.replace(running(health=Health.STARTING)), True),
    "lost": (Stack.lose_node, True),
    "replaced": (lambda stack: stack.replace(running()), False),
    "failed": (lambda stack: stack.replace(TaskStatus(state=TaskState.FAILED)), False),
    "crash loop": (lambda stack: stack.replace(running(3, Health.STARTING)), False),
    "unready": (lambda stack: stack.feed.report(running(health=Health.UNREADY), stack.task), False),
    "stopped": (lambda stack: stack.feed.accepted(c.ScaleApp(stack.subject, 0), c.RemoveTasks([stack.task])), False),
    "stranded": (Stack.lose_only_fitting_node, False),
}


@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize(("subject", "hold"), [("web", HoldReason.FOR_REPLICA), ("db", HoldReason.FOR_DEPENDENCY)])
def test_requests_wait_only_for_a_replica_that_is_expected(subject, hold, event):
    stack, (cause, is_held) = Stack(subject), EVENTS[event]
    cause(stack)
    assert stack.read_hold() is (hold if is_held else HoldReason.NONE)


def test_requests_do_not_wait_for_a_migration():
    stack = Stack("db", "completed")
    stack.remove()
    assert stack.read_hold() is HoldReason.NONE


def test_requests_do_not_wait_for_the_first_start():
    feed, table = overlay_cluster(), TargetTable()
    feed.accepted(c.DeployApp(spec(ports=[Port(80)], routes=ROUTES)))
    table.update(feed.state, ["web"])
    assert table.targets[0].hold is HoldReason.NONE


def test_a_broken_app_does_not_wait_for_its_database():
    stack = Stack("db")
    stack.feed.report(running(health=Health.UNHEALTHY), stack.feed.tasks("web")[0].id)
    assert stack.read_hold() is HoldReason.NONE
    stack.remove()
    assert stack.read_hold() is HoldReason.NONE


def test_a_database_stays_reachable_while_it_waits_for_open_requests():
    stack = Stack("db")
    feed = stack.feed
    stack.remove()
    assert choose_drain_timeout_s(feed.state, stack.task) == 10
    for state in (TaskState.RUNNING, TaskState.STOPPING, TaskState.STOPPED):
        feed.report(replace(running(), state=state), stack.task)
        assert is_endpoint(feed.state, feed.state.tasks[stack.task], "db") is not state.terminal


@pytest.mark.parametrize("value", ["soon", "-1s", "2h"])
def test_a_bad_hold_timeout_is_refused(value):
    assert [field for field, _ in replace(ROUTES[0], hold_timeout=value).problems()] == ["hold_timeout"]
