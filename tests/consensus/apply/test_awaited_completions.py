"""Tests the index of apps whose completion other apps wait for."""

from msgspec.structs import replace

from consensus import commands as c
from consensus.model.dependency import Dependency
from consensus.queries.apps.dependencies import is_completion_awaited
from consensus.store.index_rebuild import rebuild_indexes
from consensus.store.persistent_map import Map
from tests.consensus.making import Feed, facts, spec


def deploy_web(condition):
    return c.DeployApp(spec("web", depends_on=[Dependency(app="migrate", condition=condition)]))


def test_only_the_dependents_of_an_app_decide_whether_it_must_complete():
    feed = Feed()
    feed.accepted(c.AddNode("n1", facts()))
    feed.accepted(c.DeployApp(spec("migrate")), c.DeployApp(spec("other")))
    steps = [
        (deploy_web("healthy"), False),
        (c.DeleteApp("web"), False),
        (deploy_web("completed"), True),
        (c.DeleteApp("web"), False),
    ]
    for command, expected in steps:
        feed.accepted(command)
        state = feed.state
        assert state.specs_by_awaited_app == rebuild_indexes(state).specs_by_awaited_app
        # A scan of all apps would fail at the row of `other`.
        unread = replace(state, apps=state.apps.set("other", None))
        assert is_completion_awaited(unread, state.apps["migrate"]) is expected
    assert feed.state.specs_by_awaited_app == Map()
