"""Tests that index lookups, and the queries that use them, match a full scan of the tables."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus import commands as c
from consensus.model.dependency import Dependency
from consensus.model.mounts import VolumeMount
from consensus.queries.apps.stop_order import has_dependents
from consensus.queries.namespace_authorization import NAMED_TABLES
from consensus.queries.volumes.volume_groups import (
    list_connected_volume_sets,
    map_comounted_volumes,
)
from consensus.replica.state_machine import StateMachine
from consensus.store import secondary_indexes
from consensus.store.index_rebuild import rebuild_indexes
from consensus.store.persistent_map import Map
from consensus.store.tables import find_namespace, list_keys
from tests.consensus.making import Feed, spec
from tests.consensus.random_commands import random_command
from tests.support.mounted_volumes import list_mounted_volume_sets
from tests.support.row_visits import grow


def make_feed():
    feed = Feed()
    feed.add_nodes(2)
    return feed


def deploy_something(rng):
    names = rng.sample(["v1", "v2", "v1-1", "v1-2", "a-b", "a"], rng.randint(0, 2))
    mounts = [VolumeMount(name, f"/{name}", per_replica=rng.random() < 0.3) for name in names]
    needed = [Dependency(app=rng.choice(["web", "shop/db"]))] if rng.random() < 0.4 else []
    name, namespace = rng.choice(["web", "api", "db", "x", "y"]), rng.choice(["default", "shop"])
    return c.DeployApp(spec(name, rng.randint(0, 2), namespace=namespace, volumes=mounts, depends_on=needed))


@pytest.mark.slow
@given(st.integers(0, 2**32))
@settings(max_examples=25, deadline=None)
def test_indexed_queries_equal_full_scans_after_any_commands(seed):
    rng, feed = random.Random(seed), make_feed()
    for _ in range(80):
        feed(deploy_something(rng) if rng.random() < 0.2 else random_command(rng, feed.state))
        assert feed.state.found_by == rebuild_indexes(feed.state).found_by
    restored = StateMachine()
    restored.restore(feed.fsm.freeze()())
    state = restored.state
    assert state.found_by == feed.state.found_by
    for table in NAMED_TABLES:
        for namespace in ("default", "shop"):
            scanned = [key for key in getattr(state, table) if find_namespace(state, table, key) == namespace]
            assert list_keys(state, table, namespace) == sorted(scanned)
    companions = map_comounted_volumes(list_mounted_volume_sets(state))
    for name in (*state.volumes, "v1-1", "a-b-2"):
        assert map_comounted_volumes(list_connected_volume_sets(state, [name])).get(name) == companions.get(name)
        users = {
            t.id
            for t in state.tasks.values()
            if any(m.name == name for m in state.resolve_task_spec(t).all_volume_mounts)
        }
        assert {task.id for task in state.list_tasks_mounting_volume(name)} == users
    for app in state.apps.values():
        others = [each.spec for each in state.apps.values() if each.spec.namespace == app.spec.namespace]
        assert has_dependents(state, app.spec) == any(d.app == app.name for each in others for d in each.depends_on)


def test_an_index_stays_correct_as_many_rows_of_one_term_are_added_and_deleted():
    feed = make_feed()
    grow(feed.fsm, range(24), nodes=["n1"])
    for number in range(0, 24, 2):
        feed.accepted(c.DeleteJob(f"job-{number}"))
        assert feed.state.found_by == rebuild_indexes(feed.state).found_by
        assert list_keys(feed.state, "jobs", "default") == sorted(f"job-{n}" for n in range(number + 2, 24, 2))
    assert "default" not in feed.state.list_terms(secondary_indexes.IN_NAMESPACE["jobs"])


def test_deleted_rows_leave_no_index_entries():
    feed = make_feed()
    before = feed.state.found_by
    feed.accepted(c.DeployApp(spec("web", 0, namespace="shop", labels={"hivemind.stack": "shop"})))
    assert feed.state.find(secondary_indexes.BY_LABEL["apps"], ("shop", "hivemind.stack", "shop")) == ["shop/web"]
    feed.accepted(c.DeleteApp("shop/web"))
    assert feed.state.found_by == before != Map()
