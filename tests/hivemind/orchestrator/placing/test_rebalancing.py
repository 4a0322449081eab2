"""Tests that rebalancing moves one replica at a time to the currently best node, and terminates."""

import random
from collections import Counter
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from consensus import commands as c
from consensus.apply import apply_command
from consensus.apply.draft import Draft
from consensus.log.entry import CommandId
from consensus.model.app_spec import Port
from consensus.model.mounts import VolumeMount
from consensus.model.scheduler_settings import SchedulerSettings
from consensus.model.setting import read_settings_section
from consensus.model.task import TaskState, TaskStatus
from consensus.model.volume import Volume
from consensus.store.state import State
from hivemind.orchestrator.apps import replicas, rolling_replacement
from hivemind.orchestrator.placing import placement, rebalancing
from hivemind.orchestrator.scheduler.capacity import CandidateNode, ReservedResourcesCache
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from tests.consensus.making import Feed, facts, running, spec

LATER_S = 1e6
"""A time at which all nodes have been ready for long enough."""
IDLE = NodeLoadAndCoordinates()
"""No metrics."""


def cluster(nodes: int, **of_facts: Any) -> Feed:
    feed = Feed()
    feed.add_nodes(nodes, **of_facts)
    return feed


def join(feed: Feed, number: int, **of_facts: Any) -> None:
    about = facts(number, **of_facts)
    feed.accepted(c.AddNode(f"n{number}", about), c.StartNode(f"n{number}", boot_id="b", facts=about))


def serve(feed: Feed, node_metrics: NodeLoadAndCoordinates = IDLE) -> None:
    """Run the leader and the agents until nothing is left to do."""
    for _ in range(6):
        feed.accepted(
            *replicas.plan(feed.state, feed.state.apps), *rolling_replacement.plan(feed.state, feed.state.apps)
        )
        feed.accepted(*placement.plan(feed.state, node_metrics))
        for task in list(feed.state.tasks.values()):
            if task.node_id is not None and not task.wanted:
                feed.accepted(c.ReportTasks(task.node_id, [], [task.id]))
            elif task.node_id is not None and not task.serving:
                feed.report(running(), task.id)


def plan(
    feed: Feed, wall_s: float = LATER_S, node_metrics: NodeLoadAndCoordinates = IDLE
) -> list[c.MoveTask | c.CancelMove]:
    return rebalancing.plan_next_move(feed.state, feed.state.apps, node_metrics, ReservedResourcesCache(), wall_s)


def rebalance(feed: Feed, node_metrics: NodeLoadAndCoordinates = IDLE) -> int:
    """Move replicas until nothing is left to move. Each move must improve the balance. Returns the number of moves."""
    uneven = measure_imbalance(feed.state)
    for moves in range(500):
        found = plan(feed, node_metrics=node_metrics)
        if not found:
            return moves
        (move,) = found
        assert isinstance(move, c.MoveTask)
        assert choose_fresh_placement(feed.state, move.task_id, node_metrics) == move.node_id
        before = sum(task.serving for task in feed.tasks(feed.state.tasks[move.task_id].app))
        feed.accepted(move)
        assert sum(task.serving for task in feed.tasks(feed.state.tasks[move.task_id].app)) == before
        assert plan(feed, 1000.0 + feed.fsm.index) == []
        serve(feed, node_metrics)
        assert move.task_id not in feed.state.tasks
        before_uneven, uneven = uneven, measure_imbalance(feed.state)
        assert uneven < before_uneven
    raise AssertionError("it does not come to an end")


def measure_imbalance(state: State) -> tuple[int, int, list[float]]:
    """The imbalance of apps over zones and over nodes, and the booked shares of the nodes, fullest first."""
    zones: Counter[tuple[str, str]] = Counter()
    nodes: Counter[tuple[str, str]] = Counter()
    for task in state.tasks.values():
        if task.node_id is None:
            continue
        nodes[task.app, task.node_id] += 1
        label = state.resolve_task_spec(task).spread
        zones[task.app, state.nodes[task.node_id].facts.labels.get(label, "") if label else ""] += 1
    of_settings, cache = read_settings_section(state.settings, SchedulerSettings), ReservedResourcesCache()
    booked = [
        CandidateNode(node, cache.get_node_reservations(state, node.id), of_settings).booked
        for node in state.nodes.values()
    ]
    squares = [sum(count * count for count in counts.values()) for counts in (zones, nodes)]
    return squares[0], squares[1], sorted(booked, reverse=True)


def choose_fresh_placement(state: State, task_id: str, node_metrics: NodeLoadAndCoordinates) -> str | None:
    """The node that placement would choose for this replica now."""
    draft = Draft(state, index=0, time_s=LATER_S, command_id=CommandId("again", 1))
    task = state.tasks[task_id]
    assert task.node_id is not None
    for command in (c.RemoveTasks([task_id]), c.ReportTasks(task.node_id, [], [task_id])):
        apply_command(draft, command)
    for missing in replicas.plan(draft.state, [task.app]):
        apply_command(draft, missing)
    (decided,) = placement.plan(draft.state, node_metrics)
    assert isinstance(decided, c.PlaceTasks)
    (one,) = decided.placements
    return one.node_id


def measured(rng: random.Random, feed: Feed) -> NodeLoadAndCoordinates:
    return NodeLoadAndCoordinates(busy={name: rng.random() for name in feed.state.nodes})


def spread(feed: Feed, app: str = "web") -> list[int]:
    """The number of replicas on each node."""
    return [sum(task.node_id == name for task in feed.tasks(app)) for name in sorted(feed.state.nodes)]


def test_a_new_node_gets_its_share_of_replicas() -> None:
    feed = cluster(2)
    feed.accepted(c.DeployApp(spec("web", 9)))
    serve(feed)
    join(feed, 3)
    assert rebalance(feed) == 3
    assert spread(feed) == [3, 3, 3]


def test_replicas_that_clients_reach_by_node_address_are_not_moved() -> None:
    feed = cluster(2)
    feed.accepted(c.DeployApp(spec("web", 9, ports=[Port(80, 8080, mode="host")])))
    serve(feed)
    join(feed, 3)
    assert rebalance(feed) == 0


def test_the_old_replica_stops_only_when_its_replacement_serves() -> None:
    feed = cluster(1)
    feed.accepted(c.DeployApp(spec("web", 2)))
    serve(feed)
    join(feed, 2)
    (move,) = plan(feed)
    feed.accepted(move)
    assert rolling_replacement.plan(feed.state, feed.state.apps) == replicas.plan(feed.state, feed.state.apps) == []
    (successor,) = [task for task in feed.tasks() if task.node_id == "n2"]
    assert "2 replicas were on n1" in successor.placement_message
    feed.report(running(), successor.id)
    (end,) = rolling_replacement.plan(feed.state, feed.state.apps)
    assert end == c.RemoveTasks([move.task_id])
    feed.accepted(end)
    assert (
        rolling_replacement.plan(feed.state, feed.state.apps)
        == replicas.plan(feed.state, feed.state.apps)
        == plan(feed)
        == []
    )


def test_a_move_whose_replacement_does_not_serve_is_cancelled_and_not_repeated_at_once() -> None:
    feed = cluster(1)
    feed.accepted(c.DeployApp(spec("web", 2)))
    serve(feed)
    join(feed, 2)
    (move,) = plan(feed)
    feed.accepted(move)
    began_s = feed.state.moves[move.task_id].began_at_s
    (successor,) = [task for task in feed.tasks() if task.node_id == "n2"]
    feed.report(TaskStatus(state=TaskState.FAILED, message="no such image"), successor.id)
    assert plan(feed, began_s + 60) == []
    assert plan(feed, began_s + 121) == [c.CancelMove(move.task_id)]
    feed.accepted(c.CancelMove(move.task_id))
    serve(feed)
    assert [task.id in (move.task_id, successor.id) for task in feed.tasks()].count(True) == 1
    assert spread(feed) == [2, 0]
    assert plan(feed, began_s + 300) == []
    assert plan(feed, began_s + 1000) != []


def test_spread_over_zones_comes_before_spread_over_nodes() -> None:
    feed = cluster(3, zone="a")
    feed.accepted(c.DeployApp(spec("web", 4, spread="zone")))
    serve(feed)
    join(feed, 4, zone="b")
    assert rebalance(feed) == 2
    assert spread(feed)[3] == 2


def test_load_is_shared_beyond_the_threshold() -> None:
    """Apps with one replica are always spread, so only the booked shares can differ."""
    feed = cluster(1)
    for name in "abcde":
        feed.accepted(c.DeployApp(spec(name, 1, cpu=1)))
    serve(feed)
    join(feed, 2)
    assert rebalance(feed) == 2
    assert sorted(len(list(feed.state.list_node_tasks(name))) for name in ("n1", "n2")) == [2, 3]


def test_no_replica_moves_to_a_node_that_placement_avoided_as_busy() -> None:
    """Placement considers the measured load, so the booked shares may be unbalanced right after it."""
    feed = cluster(2)
    busy = NodeLoadAndCoordinates(busy={"n1": 0.9})
    for name in "abcd":
        feed.accepted(c.DeployApp(spec(name, 1, cpu=1)))
        serve(feed, busy)
    assert {task.node_id for task in feed.state.tasks.values()} == {"n2"}
    assert plan(feed, node_metrics=busy) == []
    assert rebalance(feed, NodeLoadAndCoordinates(busy={"n1": 0.1})) == 2


@pytest.mark.slow
@given(st.integers(0, 2**32))
@settings(max_examples=60, deadline=None)
def test_replicas_stay_where_they_were_just_placed(seed: int) -> None:
    """With replicas of one size, on nodes of any size and load, no replica should move right after placement."""
    rng = random.Random(seed)
    feed = Feed()
    for number in range(1, rng.randint(3, 6)):
        join(feed, number, cpu=rng.choice([2.0, 4.0, 8.0]))
    busy, cpu = measured(rng, feed), rng.choice([0, 0.2, 0.5])
    for number in range(rng.randint(1, 12)):
        feed.accepted(c.DeployApp(spec(f"app{number}", 1, cpu=cpu)))
    serve(feed, busy)
    assert plan(feed, node_metrics=busy) == []


@pytest.mark.parametrize(
    "why",
    ["off", "app", "keep_lost", "volume", "affinity", "unhealthy", "unsettled", "taint", "strategy", "threshold"],
)
def test_replicas_that_must_not_or_need_not_move_are_kept(why: str) -> None:
    feed = cluster(1)
    more: dict[str, dict[str, Any]] = {
        "app": {"rebalance": False},
        "keep_lost": {"keep_lost": True},
        "volume": {"volumes": [VolumeMount("data", "/data")]},
        "affinity": {"node_affinity": "node.id=n1"},
    }
    feed.accepted(c.CreateVolume(Volume(name="data", created_at_s=1.0)))
    alone = why in ("strategy", "threshold")
    for name in "ab" if alone else ["web"]:
        feed.accepted(c.DeployApp(spec(name, 1 if alone else 3, cpu=0.5, **more.get(why, {}))))
    serve(feed)
    join(feed, 2)
    if why == "off":
        feed.accepted(c.SetSetting("scheduler.rebalance", False))
    elif why == "unhealthy":
        feed.report(TaskStatus(state=TaskState.FAILED), feed.tasks()[0].id)
    elif why == "taint":
        feed.accepted(c.LabelNode("n2", {}, [c.node.Taint("no")]))
    elif why == "strategy":
        feed.accepted(
            c.SetSetting("scheduler.rebalance_threshold", 0.01), c.SetSetting("scheduler.strategy", "BestFit")
        )
    assert plan(feed, feed.state.nodes["n2"].status_since_s + 29 if why == "unsettled" else LATER_S) == []


@pytest.mark.parametrize(("mount", "moves"), [([], 1), ([VolumeMount("nas", "/data")], 0)])
def test_the_only_writer_of_a_volume_stays(mount: list[VolumeMount], moves: int) -> None:
    """It would have to stop before its replacement starts, which balance is not worth."""
    feed = cluster(1)
    feed.accepted(c.CreateVolume(Volume(name="nas", type="nfs", server="nas", path="/data", created_at_s=1.0)))
    for name in "abcd":
        feed.accepted(c.DeployApp(spec(name, cpu=0.9, volumes=mount)))
    serve(feed)
    join(feed, 2)
    assert len(plan(feed, LATER_S)) == moves


@pytest.mark.slow
@given(st.integers(0, 2**32))
@example(459)  # two targets in different zones are equally good
@settings(max_examples=60, deadline=None)
def test_rebalancing_ends_with_a_balanced_cluster(seed: int) -> None:
    """Then apps are spread as evenly as the nodes allow, and nodes differ by at most the threshold, unless no
    single move would improve that. Another search finds nothing to move."""
    rng = random.Random(seed)
    feed = Feed()
    for number in range(1, rng.randint(2, 4)):
        join(feed, number, cpu=rng.choice([4.0, 8.0]), zone=rng.choice("ab"))
    for number in range(rng.randint(1, 9)):
        wish = spec(
            f"app{number}",
            rng.choice([1, 1, rng.randint(2, 5)]),
            cpu=rng.choice([0, 0.1, 0.5, 1]),
            memory=rng.choice([0, "256M"]),
            spread=rng.choice([None, "zone"]),
            service_affinity=rng.choice([None, None, "app=app0", "app!=app0"]) if number else None,
        )
        feed.accepted(c.DeployApp(wish))
    serve(feed)
    for number in range(5, 5 + rng.randint(1, 3)):
        join(feed, number, cpu=rng.choice([4.0, 8.0]), zone=rng.choice("abc"))
    wanted = {name: app.spec.replicas for name, app in feed.state.apps.items()}
    node_metrics = measured(rng, feed) if rng.random() < 0.5 else IDLE
    serve(feed, node_metrics)
    rebalance(feed, node_metrics)
    assert {name: sum(t.serving for t in feed.tasks(name)) for name in wanted} == wanted
    assert not feed.state.moves
    for name, app in feed.state.apps.items():
        if app.spec.spread is None and app.spec.resources.cpu < 0.5:
            assert max(spread(feed, name)) - min(spread(feed, name)) <= 1
    assert read_settings_section(feed.state.settings, SchedulerSettings).rebalance
