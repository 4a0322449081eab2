"""Tests raising and resolving the alert about a lagging volume replica."""

from types import SimpleNamespace

import pytest

from consensus import commands as c
from consensus.commands.volume_group import GroupPlan
from consensus.model.volume_copies import CopyName
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import find_volume_group
from hivemind.node.monitors import mirror_lag_watch
from hivemind.observability.mirror_metrics import make_mirror_lag_metrics_source
from hivemind.orchestrator.alerts import failure_alerts
from runtime.images.needed_images import find_needed_images
from tests.runtime.volumes.hosts import World

NOW_S = 1000.0
FULL = {"problem": "on node b: no room", "failing_s": NOW_S - 20, "failed_s": NOW_S}


@pytest.fixture
def world(tmp_path):
    world = World(tmp_path)
    for node_id in "abc":
        world.join(node_id)
    world.place("shop/data", "a")
    copy = find_live_copy(world.state, "shop/data", "a")
    world.feed.accepted(c.ReportCopies("a", present=(CopyName("shop/data", copy.engine_name),)))
    world.feed.accepted(c.ArrangeGroups("a", {}, (GroupPlan(("shop/data",), ("b",)),)))
    return world


def apply_lag_plan(world, *, lag_s=1.0, **changes):
    """Apply the plan for a link to node b, and return the messages of the alerts. `lag_s` is None before a round."""
    fields = {"node_id": "b", "problem": "", "began_s": 0.0, "heard_at_s": NOW_S, "rebuilding": ()} | changes
    link = SimpleNamespace(delivered=lag_s and SimpleNamespace(at_s=NOW_S - lag_s), **fields)
    group = find_volume_group(world.state, "shop/data")
    world.feed.accepted(*mirror_lag_watch.plan_lag_alerts(world.state, [(group, link)], NOW_S, refresh=True))
    return list_lag_alerts(world)


def list_lag_alerts(world):
    return [alert.message for alert in world.state.alerts.values() if alert.kind == "copy-late"]


def test_the_alert_has_the_cause_and_resolves_after_a_successful_sync(world):
    assert apply_lag_plan(world) == []
    assert apply_lag_plan(world, **(FULL | {"failing_s": NOW_S - 5})) == []
    assert apply_lag_plan(world, lag_s=None) == []
    (message,) = apply_lag_plan(world, **FULL)
    assert "the replica of volume shop/data on node b is lagging: on node b: no room." in message
    assert apply_lag_plan(world, lag_s=None, began_s=NOW_S) == [message]
    assert apply_lag_plan(world) == []

    assert "has not responded for more than 60 s" in apply_lag_plan(world, lag_s=70, heard_at_s=NOW_S - 70)[0]
    group = find_volume_group(world.state, "shop/data")
    world.feed.accepted(c.ReportMirror(group.id, group.epoch, "b"))
    assert "changes faster than it can be sent" in apply_lag_plan(world, lag_s=70)[0]
    assert apply_lag_plan(world, lag_s=70, rebuilding={"key"}) == []


@pytest.mark.parametrize("change", ["none", "mirror lost", "writer lost", "mirror replaced", "no copies"])
def test_the_leader_resolves_an_alert_that_no_writer_watches(world, change):
    apply_lag_plan(world, **FULL)
    group = find_volume_group(world.state, "shop/data")
    if change.endswith("lost"):
        world.lose("b" if change == "mirror lost" else "a")
    elif change != "none":
        plans = () if change == "no copies" else (GroupPlan(("shop/data",), ("c",)),)
        world.feed.accepted(c.ArrangeGroups("a", {group.id: group.epoch}, plans))
    world.feed.accepted(*failure_alerts.plan_failure_alerts(world.state, [], NOW_S))
    assert len(list_lag_alerts(world)) == (change == "none")


def test_a_replica_node_keeps_the_images_of_the_apps(world):
    assert (
        find_needed_images(world.state, "b").now
        == find_needed_images(world.state, "a").now
        != find_needed_images(world.state, "c").now
    )


def test_the_gauge_has_a_sample_for_each_replica():
    (gauge,) = make_mirror_lag_metrics_source(lambda: [("shop/data", 1.5), ("files", 3.0)])()
    assert [(*sample.labels.values(), sample.value) for sample in gauge.samples] == [
        ("shop", "data", 1.5),
        ("default", "files", 3.0),
    ]
    assert [family.samples for family in make_mirror_lag_metrics_source(list)()] == [[]]
