"""Volumes without data go where apps find the other volumes that they mount."""

from __future__ import annotations

import pytest

from consensus import commands as c
from consensus.model.mounts import VolumeMount
from consensus.model.volume import Volume
from consensus.model.volume_group import StoragePoolReport, VolumePolicy
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from tests.consensus.making import Feed, spec


def deploy(feed: Feed, name: str, *volumes: str) -> None:
    feed.accepted(c.DeployApp(spec(name, 1, volumes=[VolumeMount(volume, f"/{volume}") for volume in volumes])))


def plan(feed: Feed) -> None:
    feed.accepted(*placement.plan(feed.state, NodeLoadAndCoordinates()))


def node_of(feed: Feed, app: str) -> str | None:
    (task,) = feed.state.list_app_tasks(app)
    return task.node_id


@pytest.fixture
def three() -> Feed:
    """Three nodes, one of which has the data of volume `a`."""
    feed = Feed()
    feed.add_nodes(3)
    deploy(feed, "a", "a")
    plan(feed)
    return feed


def test_an_app_finds_its_volumes_on_one_node(three: Feed) -> None:
    for name, volumes in {"b": "b", "c": "c", "chain": "bc", "web": "ab", "other": "d"}.items():
        deploy(three, name, *volumes)
    plan(three)
    assert {node_of(three, name) for name in ("a", "b", "c", "chain", "web")} == {node_of(three, "a")}
    assert node_of(three, "other") != node_of(three, "a")


def test_new_data_goes_elsewhere_if_that_node_takes_no_tasks(three: Feed) -> None:
    home = node_of(three, "a")
    assert home is not None
    three.accepted(c.SetMaintenance(home, True))
    deploy(three, "b", "b")
    deploy(three, "web", "a", "b")
    plan(three)
    assert node_of(three, "b") not in (None, home)
    assert node_of(three, "web") is None


def test_only_new_data_waits_for_a_node_with_a_pool(three: Feed) -> None:
    first, second, third = sorted(three.state.nodes)
    for node_id in (first, second, third):
        three.accepted(c.ReportPool(StoragePoolReport(node_id=node_id, problem="the kernel has no btrfs")))
    three.accepted(c.CreateVolume(Volume(name="b", created_at_s=1.0), policy=VolumePolicy(volume="b", copies=2)))
    three.accepted(c.SetVolumePolicy(VolumePolicy(volume="a", pooled=True)))
    deploy(three, "b", "b")
    deploy(three, "reader", "a")
    plan(three)
    assert node_of(three, "reader") == node_of(three, "a")
    (task,) = three.state.list_app_tasks("b")
    assert task.node_id is None
    assert "3 nodes without the storage pool that volume b needs" in task.placement_message
    assert task.placement_message.endswith(f"{third}: the kernel has no btrfs)")

    before = placement.select_placement_inputs(three.state)
    three.accepted(c.ReportPool(StoragePoolReport(node_id=second, kind="file")))
    assert placement.select_placement_inputs(three.state) != before
    plan(three)
    assert node_of(three, "b") == second
