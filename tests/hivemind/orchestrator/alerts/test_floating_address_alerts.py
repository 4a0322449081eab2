"""Tests the events and alerts that the leader derives from the nodes' floating address reports."""

import pytest

from consensus import commands as c
from consensus.model.event import EventPosition
from consensus.model.floating_address import FloatingAddress
from hivemind.observability.floating_ip_metrics import make_floating_ip_metrics_source
from hivemind.orchestrator.alerts.floating_address_alerts import ALERT_DELAY_S, AddressAlertPlanner
from runtime.addresses.rpcs import AddressStatus
from tests.consensus.making import Feed

ADDRESS = "203.0.113.50"
HELD, FIT, UNFIT = AddressStatus(held=True), AddressStatus(), AddressStatus(problem="keepalived is not installed")


class Leader:
    def __init__(self):
        self.feed, self.observer, self.now_s = Feed(), AddressAlertPlanner(), 0.0
        self.feed.add_nodes(2)
        self.feed.accepted(c.CreateAddress(FloatingAddress(address=ADDRESS)))

    def collect_alerts(self, rounds=2, **statuses):
        """Return the alerts by kind, after rounds that are `ALERT_DELAY_S` apart."""
        answers = {node_id: {ADDRESS: status} for node_id, status in statuses.items()}
        for _ in range(rounds):
            self.now_s += ALERT_DELAY_S
            self.feed.accepted(*self.observer.plan(self.feed.state, answers, self.now_s, self.now_s))
        assert self.observer.plan(self.feed.state, answers, self.now_s, self.now_s) == []
        return {alert.kind: alert.message for alert in self.feed.state.alerts.values()}

    def list_moves(self):
        events = self.feed.fsm.events.read_after(EventPosition(0, 0))
        return [event.resources[-1] for event in events if event.type == "address_moved"]


@pytest.fixture
def leader():
    return Leader()


def test_each_move_is_one_event_also_when_the_leader_was_the_holder(leader):
    leader.collect_alerts(n1=HELD, n2=FIT)
    leader.collect_alerts(n1=HELD, n2=HELD)
    leader.observer = AddressAlertPlanner()
    leader.collect_alerts(n2=HELD)
    leader.observer = AddressAlertPlanner()
    leader.collect_alerts(n1=FIT, n2=HELD)
    assert leader.list_moves() == ["node/n1", "node/n2"]
    leader.feed.accepted(c.RemoveNode("n2", force=True))
    assert leader.feed.state.addresses[ADDRESS].announced_at is None


def test_only_persistent_problems_raise_alerts(leader):
    for statuses in [{"n1": HELD, "n2": HELD}, {"n1": FIT, "n2": FIT}] * 2:
        assert leader.collect_alerts(rounds=1, **statuses) == {}
    assert "nodes n1, n2 hold" in leader.collect_alerts(n1=HELD, n2=HELD)["address-contested"]
    assert leader.collect_alerts(n1=UNFIT, n2=UNFIT).keys() == {"address-unheld"}
    assert leader.collect_alerts(rounds=1, n1=UNFIT, n2=HELD) == {}


def test_an_unresponsive_node_may_be_the_holder(leader):
    assert leader.collect_alerts(n1=FIT) == {}
    message = leader.collect_alerts(n1=UNFIT)["address-unheld"]
    why = f"n1: {UNFIT.problem}; no response from n2"
    advice = f"`hivemind address info {ADDRESS}` shows each node"
    assert message == f"no node that responds holds floating address {ADDRESS}: {why}; {advice}"


def test_an_address_without_candidates_has_an_alert_until_it_is_deleted(leader):
    row = FloatingAddress(address=ADDRESS, node_selector={"edge": "yes"})
    leader.feed.accepted(c.DeleteAddress(ADDRESS), c.CreateAddress(row))
    assert (
        "none matches its node selector; label a node with `hivemind node label NODE KEY=VALUE`"
        in leader.collect_alerts()["address-unheld"]
    )
    leader.feed.accepted(c.DeleteAddress(ADDRESS))
    assert leader.collect_alerts(rounds=1) == {}


def test_the_metric_has_a_sample_for_each_candidate():
    (family,) = make_floating_ip_metrics_source(lambda: [(ADDRESS, True), ("2001:db8::50", False)])()
    assert [(each.labels["address"], each.value) for each in family.samples] == [(ADDRESS, 1), ("2001:db8::50", 0)]
