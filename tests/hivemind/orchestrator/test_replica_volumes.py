"""Tests per-replica volumes, which a successor in the same slot reuses."""

from typing import Any

from consensus import commands as c
from consensus.model.deployment import Change
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.update_strategy import BlueGreen, RollingUpdate
from consensus.model.volume import Volume
from consensus.outcomes import Refusal
from hivemind.orchestrator.apps import deployment_transitions, replicas, rolling_replacement
from hivemind.orchestrator.nodes import rescheduling
from tests.consensus.making import Feed, spec
from tests.hivemind.orchestrator.test_reconcilers import place_all
from tests.hivemind.orchestrator.test_volume_writers import _run_agent_step

MOUNT = VolumeMount("data", "/data", per_replica=True)


def cluster(nodes: int = 3) -> Feed:
    feed = Feed()
    feed.add_nodes(nodes)
    return feed


def reconcile_until_stable(feed: Feed) -> None:
    """Run the leader and the agents of live nodes."""
    for _ in range(40):
        wall_s = 1060.0 + feed.fsm.index
        for plan in (
            lambda: rescheduling.plan(feed.state, wall_s),  # noqa: B023
            lambda: deployment_transitions.plan_transitions(feed.state, wall_s),  # noqa: B023
            lambda: replicas.plan(feed.state, ["db"]),
            lambda: rolling_replacement.plan(feed.state, ["db"]),
        ):
            feed.accepted(*plan())  # type: ignore[operator]
        place_all(feed)
        for task in list(feed.state.tasks.values()):
            if task.node_id is not None and feed.state.nodes[task.node_id].tasks_count_as_alive:
                _run_agent_step(feed, task)


def map_volume_nodes(feed: Feed) -> dict[str, str | None]:
    """Volume → node. Each replica runs on the node of its own volume."""
    volumes = {name: volume.node_id for name, volume in feed.state.volumes.items()}
    for task in feed.tasks("db"):
        if task.node_id is not None:
            assert volumes[f"data-{task.slot}"] == task.node_id
            assert [mount.name for mount in feed.state.resolve_task_spec(task).volumes] == [f"data-{task.slot}"]
            assert feed.state.list_tasks_mounting_volume(f"data-{task.slot}") == [task]
    return volumes


def test_a_successor_reuses_the_volume_of_its_slot() -> None:
    """After an update, a scale down and up, the loss of a node, and a new deployment of the app."""
    feed = cluster()
    feed.accepted(c.DeployApp(spec("db", 3, volumes=[MOUNT])))
    reconcile_until_stable(feed)
    before = map_volume_nodes(feed)
    assert sorted(before.items()) == [("data-1", "n1"), ("data-2", "n2"), ("data-3", "n3")]

    feed.accepted(c.CreateDeployment("db", Change(image="db:2"), RollingUpdate(), execute=True))
    reconcile_until_stable(feed)
    assert [feed.state.resolve_task_spec(task).image for task in feed.tasks("db") if task.serving] == ["db:2"] * 3
    assert map_volume_nodes(feed) == before

    feed.accepted(c.ScaleApp("db", 1))
    reconcile_until_stable(feed)
    assert [task.slot for task in feed.tasks("db")] == [1]
    feed.accepted(c.ScaleApp("db", 3))
    reconcile_until_stable(feed)
    assert map_volume_nodes(feed) == before

    node = feed.state.nodes["n2"]
    feed.accepted(c.SetNodeStatus("n2", NodeStatus.READY, NodeStatus.LOST))
    reconcile_until_stable(feed)
    lost, waiting = sorted((task for task in feed.tasks("db") if task.slot == 2), key=lambda task: not task.node_id)
    assert (lost.node_id, waiting.node_id) == ("n2", None)
    assert waiting.placement_message.startswith("the data of volume data-2 is on node n2, which is down: ")
    feed.accepted(c.StartNode("n2", boot_id="n2-2", facts=node.facts))
    reconcile_until_stable(feed)
    assert map_volume_nodes(feed) == before
    assert [task.id for task in feed.tasks("db") if task.slot == 2] == [lost.id]

    feed.accepted(c.DeleteApp("db"))
    reconcile_until_stable(feed)
    assert map_volume_nodes(feed) == before, "only users delete volumes"
    feed.accepted(c.DeployApp(spec("db", 3, volumes=[MOUNT])))
    reconcile_until_stable(feed)
    assert all(task.serving for task in feed.tasks("db"))
    assert map_volume_nodes(feed) == before


def test_a_volume_of_another_origin_is_not_reused() -> None:
    feed = cluster()
    other: dict[str, Any] = {"name": "data-2", "created_at_s": 1.0}
    feed.accepted(c.CreateVolume(Volume(**other)))
    refused = feed(c.DeployApp(spec("db", 2, volumes=[MOUNT])))
    assert isinstance(refused, Refusal)
    assert refused.message == (
        "volumes: volume 'data-2' would be that of replica 2, but it was not made for app 'db':"
        " delete it, or create it with the label hivemind.app=db"
    )
    feed.accepted(c.DeployApp(spec("db", 1, volumes=[MOUNT])))
    assert isinstance(feed(c.ScaleApp("db", 2)), Refusal)
    feed.accepted(c.DeleteVolume("data-2"), c.CreateVolume(Volume(**other, labels={"hivemind.app": "db"})))
    feed.accepted(c.ScaleApp("db", 2))
    reconcile_until_stable(feed)
    assert all(task.serving for task in feed.tasks("db"))


def test_a_volume_that_appears_later_is_not_reused_either() -> None:
    feed = cluster(1)
    feed.accepted(c.DeployApp(spec("db", 2, volumes=[MOUNT])))
    feed.accepted(c.CreateVolume(Volume(name="data-2", created_at_s=1.0)))
    reconcile_until_stable(feed)
    first, second = feed.tasks("db")
    assert first.serving
    assert second.placement_message == (
        "no node fits: 1 node because volume 'data-2' exists and was not created for this app"
    )


def test_strategies_with_two_replica_sets_are_refused_unless_volumes_are_shared() -> None:
    """Unless the mount says so."""
    feed = cluster()
    feed.accepted(c.DeployApp(spec("db", 2, volumes=[MOUNT])))
    reconcile_until_stable(feed)
    refused = feed(c.CreateDeployment("db", Change(image="db:2"), BlueGreen(), execute=True))
    assert isinstance(refused, Refusal)
    assert "expected rolling-update or simple, or shared: true" in refused.message
