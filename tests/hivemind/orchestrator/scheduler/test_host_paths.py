"""Tests that containers with host path mounts are scheduled on nodes that have those paths."""

from typing import Any

import pytest

from consensus import commands as c
from consensus.model.deployment import Change
from consensus.model.mounts import BindMount, VolumeMount
from consensus.model.task import TaskState, TaskStatus
from consensus.model.update_strategy import BlueGreen
from consensus.model.volume import Volume
from consensus.outcomes import Refusal
from consensus.queries.volumes.single_writer_rule import find_contested_volume
from hivemind.orchestrator.placing.dry_run import DryRun, dry_run
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from tests.consensus.making import Feed, running, spec
from tests.hivemind.orchestrator.scheduler.test_fitness import (
    list_task_nodes,
    list_wanted_tasks,
    reconcile_until_stable,
    report_removed,
)

BIND: dict[str, Any] = {"binds": [BindMount(host_path="/srv", mount_path="/srv")]}


@pytest.fixture
def feed() -> Feed:
    feed = Feed()
    feed.add_nodes(2)
    return feed


def report_path(feed: Feed, *nodes: str, exists: bool) -> None:
    feed.accepted(*(c.ReportPaths(node, f"{node}-1", {"/srv": exists}) for node in nodes))


def test_a_node_is_chosen_after_it_has_checked_the_path(feed: Feed) -> None:
    feed.accepted(c.DeployApp(spec("web", 1, **BIND)))
    reconcile_until_stable(feed)
    assert [task.placement_message for task in list_wanted_tasks(feed)] == ["no node fits: 2 nodes without /srv"]
    report_path(feed, "n1", exists=False)
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == [None]
    report_path(feed, "n2", exists=True)
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n2"]


def test_a_replica_leaves_if_its_path_vanishes_before_it_serves(feed: Feed) -> None:
    """One that serves keeps the directory that it has."""
    report_path(feed, "n1", "n2", exists=True)
    feed.accepted(c.DeployApp(spec("web", 2, **BIND)))
    reconcile_until_stable(feed)
    first, second = feed.tasks()
    feed.report(running(), first.id)
    feed.report(TaskStatus(state=TaskState.FAILED, message="node has no /srv"), second.id)
    report_path(feed, str(first.node_id), exists=True)
    report_path(feed, str(second.node_id), exists=False)
    reconcile_until_stable(feed)
    report_removed(feed)
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == [first.node_id] * 2


def test_hostpath_volumes_are_scheduled_like_bind_mounts(feed: Feed) -> None:
    feed.accepted(c.CreateVolume(Volume(name="srv", type="hostpath", path="/srv", created_at_s=1.0)))
    report_path(feed, "n1", exists=False)
    feed.accepted(c.DeployApp(spec("web", 1, volumes=[VolumeMount("srv", "/srv")])))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == [None], "a node that lacks the path must not become its home"
    report_path(feed, "n2", exists=True)
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n2"]


def test_a_dry_run_does_not_wait_for_nodes_to_check_paths(feed: Feed) -> None:
    report_path(feed, "n1", exists=False)
    done = dry_run(feed.state, spec("web", 1, **BIND), NodeLoadAndCoordinates(), 2000.0)
    assert isinstance(done, DryRun)
    assert [one.placement.node_id for one in done.replicas] == ["n2"]


@pytest.mark.parametrize(
    ("path", "options", "alone"),
    [
        ("/srv", {}, True),
        ("/srv", {"shared": True}, False),
        ("/srv", {"read_only": True}, False),
        ("/run/x", {}, False),
    ],
)
def test_a_path_has_a_single_writer_like_a_volume(feed: Feed, path: str, options: dict[str, Any], alone: bool) -> None:
    """Otherwise, an update would start a second database on the files of the first."""
    feed.accepted(*(c.ReportPaths(node, f"{node}-1", {path: True}) for node in ("n1", "n2")))
    bind = BindMount(host_path=path, mount_path="/data", **options)
    feed.accepted(c.DeployApp(spec("web", 1, binds=[bind])))
    reconcile_until_stable(feed)
    feed.report(running(), feed.tasks()[0].id)
    blue_green = c.CreateDeployment("web", Change(image="new"), BlueGreen(), execute=True)
    assert isinstance(feed(blue_green), Refusal) is alone
    if alone:
        feed.accepted(c.RestartApp("web"))
        reconcile_until_stable(feed)
        old, new = sorted(feed.tasks(), key=lambda task: task.generation)
        assert find_contested_volume(feed.state, new, old) == path
