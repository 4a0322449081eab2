"""Which apps the leader checks for a better spread."""

from __future__ import annotations

from consensus import commands as c
from hivemind.orchestrator.placing.balance_watch import RebalanceTrigger
from tests.consensus.making import Feed, spec


def test_deleted_apps_cause_a_search_but_are_not_remembered():
    feed, watch = Feed(), RebalanceTrigger()
    feed.add_nodes(2)
    feed.accepted(c.DeployApp(spec("web", 2)))
    watch.mark_apps_changed(["web", "deleted"])
    assert watch.check_once(feed.state, 0.0, 1e6) == {"web"}
    assert watch.check_once(feed.state, 10.0, 1e6) is None
    watch.mark_apps_changed(["deleted"])
    assert watch.check_once(feed.state, 20.0, 1e6) == frozenset()
