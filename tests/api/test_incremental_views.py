"""Tests that incrementally updated views equal views that are rebuilt from the whole state."""

import random
from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from api.resources import ordered_keys
from api.resources.ordered_keys import OrderedKeys
from api.views.container import is_state_unknown
from api.views.health_counts import HealthCounts, _is_lost, _is_unhealthy
from api.views.volume import map_tasks_by_volume
from consensus import commands as c
from consensus.apply.node import get_health_status_text
from consensus.authorization.namespace_scope import EVERYWHERE, NOWHERE, NamespaceScope
from consensus.model.task import Health
from consensus.queries.nodes.drain import omit_waiting_successors
from consensus.replica.state_machine import StateMachine
from consensus.store.tables import find_namespace
from tests.consensus.making import running, spec
from tests.consensus.random_commands import random_command
from tests.consensus.test_lookups import deploy_something, make_feed
from tests.support.row_visits import grow

REACHES = (EVERYWHERE, NOWHERE, NamespaceScope(frozenset({"shop"})), NamespaceScope(frozenset({"shop", "default"})))


def list_states(seed):
    """Yield states after one or several commands, earlier ones, and one from a snapshot."""
    rng, feed, seen = random.Random(seed), make_feed(), []
    for _ in range(120):
        feed(deploy_something(rng) if rng.random() < 0.1 else random_command(rng, feed.state))
        placed = sorted(task.id for task in feed.state.tasks.values() if task.node_id)
        if placed and rng.random() < 0.3:
            feed.report(running(health=rng.choice([Health.HEALTHY, Health.NONE])), rng.choice(placed))
        seen.append(feed.state)
        if rng.random() < 0.5:
            yield feed.state if rng.random() < 0.9 else rng.choice(seen)
    restored = StateMachine()
    restored.restore(feed.fsm.freeze()())
    yield restored.state


def count_all(state, reach):
    tasks = [task for task in state.tasks.values() if reach.holds(find_namespace(state, "tasks", task.id))]
    wanted = omit_waiting_successors(
        state, [task for task in tasks if task.wanted and not task.is_finished_job_attempt]
    )
    bad = [task for task in wanted if is_state_unknown(state, task) or _is_unhealthy(task)]
    working = [task for task in wanted if task.serving and task not in bad]
    counts = Counter(containers=len(wanted), unhealthy=len(bad))
    counts.update("unchecked" if task.health is Health.NONE else "healthy" for task in working)
    for service in (service for service in state.services.values() if reach.holds(service.namespace)):
        apps = {app.name: app for app in state.apps.values() if service.name in app.service_names}
        expected = {name for name, app in apps.items() if app.spec.replicas}
        is_lost = any(task.app in apps and _is_lost(state, task) for task in wanted)
        is_answered = not expected or any(task.app in expected for task in working)
        is_failing = any(task.app in apps and task.wanted and _is_unhealthy(task) for task in tasks)
        counts.update(services=1, answered=is_answered, silent=(is_failing or is_lost) and not is_answered)
    return sum(get_health_status_text(node) == "healthy" for node in state.nodes.values()), counts


def rank(task):
    return task.app, task.slot, task.created_at_s


@pytest.mark.slow
@given(st.integers(0, 2**32))
@settings(max_examples=15, deadline=None)
def test_incremental_views_equal_full_scans_after_any_changes(seed):
    health, order = HealthCounts(), OrderedKeys("tasks", rank)
    returned = []
    for state in list_states(seed):
        tasks = sorted(state.tasks.values(), key=lambda task: (rank(task), task.id))
        for reach in REACHES:
            assert health.compute_counts(state, reach) == count_all(state, reach)
            keys = order.list_sorted_keys(state, reach.namespaces)
            assert list(keys) == [task.id for task in tasks if reach.holds(find_namespace(state, "tasks", task.id))]
            returned.append((keys, list(keys)))
        for volume in state.volumes:
            mounts = (
                (task, state.resolve_task_spec(task).all_volume_mounts)
                for task in tasks
                if not task.is_finished_job_attempt
            )
            users = [task.id for task, own in mounts if any(mount.name == volume for mount in own)]
            assert sorted(map_tasks_by_volume(state).get(volume, [])) == sorted(users)
    assert all(list(keys) == copy for keys, copy in returned), "a request may still read an earlier list"


def test_a_replacement_task_that_waits_for_a_drain_is_not_counted():
    feed, health = make_feed(), HealthCounts()
    (task_id,) = feed.accepted(c.DeployApp(spec("web"))).task_ids
    feed.accepted(c.PlaceTasks([c.Placement(task_id, "n1")]))
    feed.report(running(), task_id)
    assert health.compute_counts(feed.state, EVERYWHERE)[1]["containers"] == 1
    feed.accepted(c.SetMaintenance("n1", enable=True, drain=True), c.CreateTasks("web", [1]))
    assert len(feed.state.tasks) == 2
    assert health.compute_counts(feed.state, EVERYWHERE)[1]["containers"] == 1


def test_bulk_changes_leave_no_trace_of_deleted_rows(monkeypatch):
    monkeypatch.setattr(ordered_keys, "_MAX_INCREMENTAL_CHANGES", 5)
    feed, health, order = make_feed(), HealthCounts(), OrderedKeys("apps", lambda app: ())
    empty = feed.state
    for numbers in (range(4), range(4, 5), range(5, 12)):
        grow(feed.fsm, numbers, nodes=["n1"])
        assert order.list_sorted_keys(feed.state, None) == sorted(feed.state.apps)
        assert order.list_sorted_keys(feed.state, {"crowd"}) == sorted(
            key for key in feed.state.apps if "crowd/" in key
        )
        assert health.compute_counts(feed.state, EVERYWHERE) == count_all(feed.state, EVERYWHERE)
    assert (list(order.list_sorted_keys(empty, None)), health.compute_counts(empty, EVERYWHERE)) == ([], (2, Counter()))
    assert order._places == order._lists == {}
    assert health._of_tasks == health._of_services == health._by_namespace == dict(health._working) == {}
