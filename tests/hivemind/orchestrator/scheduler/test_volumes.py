"""Tests that new volumes are placed on the node of the other volumes that their apps mount."""

import pytest

from consensus import commands as c
from consensus.model.mounts import VolumeMount
from consensus.model.volume import Volume
from consensus.model.volume_group import StoragePoolReport, VolumePolicy
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from tests.consensus.making import Feed, spec


def deploy_with_volumes(feed: Feed, name: str, *volumes: str) -> None:
    feed.accepted(c.DeployApp(spec(name, 1, volumes=[VolumeMount(volume, f"/{volume}") for volume in volumes])))


def place_tasks(feed: Feed) -> None:
    feed.accepted(*placement.plan(feed.state, NodeLoadAndCoordinates()))


def node_of(feed: Feed, app: str) -> str | None:
    (task,) = feed.state.list_app_tasks(app)
    return task.node_id


@pytest.fixture
def three() -> Feed:
    """Three nodes, one of which has the data of volume `a`."""
    feed = Feed()
    feed.add_nodes(3)
    deploy_with_volumes(feed, "a", "a")
    place_tasks(feed)
    return feed


def test_all_volumes_of_an_app_are_placed_on_one_node(three: Feed) -> None:
    for name, volumes in {"b": "b", "c": "c", "chain": "bc", "web": "ab", "other": "d"}.items():
        deploy_with_volumes(three, name, *volumes)
    place_tasks(three)
    assert {node_of(three, name) for name in ("a", "b", "c", "chain", "web")} == {node_of(three, "a")}
    assert node_of(three, "other") != node_of(three, "a")


def test_a_new_volume_is_placed_elsewhere_if_the_preferred_node_is_unschedulable(three: Feed) -> None:
    home = node_of(three, "a")
    assert home is not None
    three.accepted(c.SetMaintenance(home, True))
    deploy_with_volumes(three, "b", "b")
    deploy_with_volumes(three, "web", "a", "b")
    place_tasks(three)
    assert node_of(three, "b") not in (None, home)
    assert node_of(three, "web") is None


def test_only_new_volumes_wait_for_a_node_with_a_storage_pool(three: Feed) -> None:
    first, second, third = sorted(three.state.nodes)
    for node_id in (first, second, third):
        three.accepted(c.ReportPool(StoragePoolReport(node_id=node_id, problem="the kernel has no btrfs")))
    three.accepted(c.CreateVolume(Volume(name="b", created_at_s=1.0), policy=VolumePolicy(volume="b", copies=2)))
    three.accepted(c.SetVolumePolicy(VolumePolicy(volume="a", pooled=True)))
    deploy_with_volumes(three, "b", "b")
    deploy_with_volumes(three, "reader", "a")
    place_tasks(three)
    assert node_of(three, "reader") == node_of(three, "a")
    (task,) = three.state.list_app_tasks("b")
    assert task.node_id is None
    assert "3 nodes without the storage pool that volume b needs" in task.placement_message
    assert task.placement_message.endswith(f"{third}: the kernel has no btrfs)")

    before = placement.select_placement_inputs(three.state)
    three.accepted(c.ReportPool(StoragePoolReport(node_id=second, kind="file")))
    assert placement.select_placement_inputs(three.state) != before
    place_tasks(three)
    assert node_of(three, "b") == second
