"""Tests that a replica with data passes its hostname on to its successors."""

import re

import pytest

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.mounts import BindMount, VolumeMount
from consensus.model.task import NETWORK_HOLDER, Health, TaskState, TaskStatus
from consensus.queries.network.hostnames import find_stable_hostname
from tests.consensus.making import Feed, spec

DATA = {"volumes": [VolumeMount("data", "/data")]}


def deploy(*, level=LEVEL, **fields):
    feed = Feed(level=level)
    feed.add_nodes(1)
    feed.accepted(c.DeployApp(spec(**{"name": "mq", **fields})))
    place_tasks(feed)
    return feed


def place_tasks(feed):
    feed.accepted(c.PlaceTasks([c.Placement(task_id, "n1") for task_id in feed.state.unplaced_task_ids]))


def replace_replicas(feed):
    tasks = list(feed.state.tasks.values())
    ids = [task.id for task in tasks]
    feed.accepted(c.RemoveTasks(ids), c.ReportTasks("n1", [], removed=ids))
    feed.accepted(c.CreateTasks(tasks[0].app, [task.slot for task in tasks]))
    place_tasks(feed)


def list_hostnames(feed):
    return [
        find_stable_hostname(feed.state, task) for task in sorted(feed.state.tasks.values(), key=lambda task: task.slot)
    ]


@pytest.mark.parametrize(
    "fields",
    [
        DATA,
        {"binds": [BindMount(host_path="/srv/mq", mount_path="/data")]},
        {"replicas": 3, "volumes": [VolumeMount("data", "/data", per_replica=True)]},
    ],
)
def test_successors_and_a_new_cluster_have_the_same_hostnames(fields):
    feed = deploy(**fields)
    names = list_hostnames(feed)
    assert all(re.fullmatch("[0-9a-f]{12}", name) for name in names)
    assert len(set(names)) == len(names)
    replace_replicas(feed)
    assert list_hostnames(feed) == names == list_hostnames(deploy(**fields))


def test_an_anonymous_volume_counts_before_the_successor_has_claimed_it():
    feed = deploy()
    feed.accepted(c.ClaimAnonymousVolumes("n1", feed.tasks("mq")[0].id, "", ["/var/lib/rabbitmq"]))
    (name,) = list_hostnames(feed)
    replace_replicas(feed)
    assert name is not None
    assert list_hostnames(feed) == [name]


def test_namespaces_have_different_hostnames():
    assert list_hostnames(deploy(**DATA)) != list_hostnames(deploy(namespace="shop", **DATA))


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"volumes": [VolumeMount("data", "/data", read_only=True)]},
        {"volumes": [VolumeMount("data", "/data", shared=True)]},
        {**DATA, "replicas": 2},
        {**DATA, "hostname": "rabbit"},
        {**DATA, "stable_names": True},
        {**DATA, "network_mode": "host"},
        {**DATA, "binds": [BindMount(host_path="/var/run/docker.sock", mount_path="/var/run/docker.sock")]},
        {**DATA, "level": 6},
    ],
)
def test_other_replicas_get_the_hostname_from_their_spec_or_engine(fields):
    assert set(list_hostnames(deploy(**fields))) == {None}


@pytest.mark.parametrize(
    ("holder", "expected"), [({}, "a" * 12), ({NETWORK_HOLDER: TaskStatus(engine_id="b" * 64)}, "b" * 12)]
)
def test_an_upgrade_keeps_the_hostname_that_the_engine_chose(holder, expected):
    feed = deploy(level=6, **DATA)
    status = TaskStatus(state=TaskState.RUNNING, health=Health.NONE, engine_id="a" * 64)
    feed.accepted(c.ReportTasks("n1", [c.TaskReport(feed.tasks("mq")[0].id, status, containers=holder)]))
    feed.accepted(c.RaiseFeatureLevel(LEVEL))
    replace_replicas(feed)
    assert list_hostnames(feed) == [expected]
