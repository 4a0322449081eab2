"""Which apps the leader checks for a better spread."""

from __future__ import annotations

from consensus import commands as c
from hivemind.orchestrator.placing.balance_watch import BalanceWatch
from tests.consensus.making import Feed, spec


def test_deleted_apps_cause_a_search_but_are_not_remembered():
    feed, watch = Feed(), BalanceWatch()
    feed.add_nodes(2)
    feed.accepted(c.DeployApp(spec("web", 2)))
    watch.touched(["web", "deleted"])
    assert watch.check_once(feed.state, 0.0, 1e6) == {"web"}
    assert watch.check_once(feed.state, 10.0, 1e6) is None
    watch.touched(["deleted"])
    assert watch.check_once(feed.state, 20.0, 1e6) == frozenset()
