"""Tests which apps the leader checks for rebalancing."""

from consensus import commands as c
from hivemind.orchestrator.placing.rebalance_trigger import RebalanceTrigger
from tests.consensus.making import Feed, spec


def test_deleted_apps_trigger_a_rebalance_check_but_are_not_remembered():
    feed, watch = Feed(), RebalanceTrigger()
    feed.add_nodes(2)
    feed.accepted(c.DeployApp(spec("web", 2)))
    watch.mark_apps_changed(["web", "deleted"])
    assert watch.take_apps_due_for_search(feed.state, 0.0, 1e6) == {"web"}
    assert watch.take_apps_due_for_search(feed.state, 10.0, 1e6) is None
    watch.mark_apps_changed(["deleted"])
    assert watch.take_apps_due_for_search(feed.state, 20.0, 1e6) == frozenset()
