"""Tests service affinity scores, by replica location and by network coordinates."""

import pytest

from consensus import commands as c
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.scheduler.service_affinity import NO_AFFINITY, match_affinity
from membership import Coordinate
from tests.consensus.making import Feed, spec


def coordinate_at(x_ms: float) -> Coordinate:
    """A coordinate on a line, with a negligible height."""
    return Coordinate((x_ms / 1000, *[0.0] * 7), height_s=1e-6)


COORDINATES = {"n1": coordinate_at(0), "n2": coordinate_at(10), "n3": coordinate_at(90)}


def with_db_on(*node_ids: str) -> Feed:
    feed = Feed()
    feed.add_nodes(4)
    feed.accepted(c.DeployApp(spec("db", len(node_ids), labels={"tier": "data"})))
    tasks = feed.tasks("db")
    feed.accepted(c.PlaceTasks([c.Placement(t.id, node_id) for t, node_id in zip(tasks, node_ids, strict=True)]))
    return feed


def test_nodes_with_the_named_apps_match() -> None:
    found = match_affinity(with_db_on("n1", "n1", "n3").state, "app=db, tier!=data, app=none", {})
    assert found.met == {"n1": 0.5, "n3": 0.5}
    assert found.violated == {"n1": 1.0, "n3": 1.0}
    assert found.nearness == {}


def test_proximity_follows_the_round_trip_times_to_related_tasks() -> None:
    found = match_affinity(with_db_on("n1").state, "app=db", COORDINATES).nearness
    assert found["n1"] == 1.0
    assert found["n2"] == pytest.approx(0.5, abs=0.001)
    assert found["n3"] == pytest.approx(0.1, abs=0.001)
    assert found["n4"] == pytest.approx(sum(found[f"n{i}"] for i in (1, 2, 3)) / 3)


def test_affinities_without_related_tasks_have_no_proximity() -> None:
    assert match_affinity(with_db_on("n1").state, "app!=db", COORDINATES).nearness == {}
    assert match_affinity(with_db_on("n1").state, "app", COORDINATES) == NO_AFFINITY


def test_a_task_goes_where_related_apps_are_near() -> None:
    """n1 has the database and is full. n2 is nearer to n1 than n3 and n4 are."""
    feed = with_db_on("n1")
    feed.accepted(c.DeployApp(spec("big", 1, cpu=6, node_affinity="node.id=n1")))
    feed.accepted(*placement.plan(feed.state, NodeLoadAndCoordinates()))
    feed.accepted(c.DeployApp(spec("api", 1, cpu=1, service_affinity="app=db")))
    (command,) = placement.plan(
        feed.state, NodeLoadAndCoordinates(coordinates={**COORDINATES, "n4": coordinate_at(-50)})
    )
    assert isinstance(command, c.PlaceTasks)
    assert [one.node_id for one in command.placements] == ["n2"]
