"""Tests that no container keeps running on the data of a volume that was deleted by force."""

import pytest

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.mounts import VolumeMount
from consensus.model.task import DesiredState, Task, TaskState, TaskStatus
from consensus.model.volume import Volume
from tests.consensus.making import Feed, spec

RUNNING = TaskStatus(state=TaskState.RUNNING)


def start(feed: Feed, app: str, volume: str, status: TaskStatus = RUNNING) -> Task:
    feed.accepted(c.DeployApp(spec(app, 1, volumes=[VolumeMount(volume, "/d")])))
    (task,) = feed.tasks(app)
    feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]), c.ReportTasks("n1", [c.TaskReport(task.id, status)], []))
    return feed.state.tasks[task.id]


@pytest.mark.parametrize("status", [RUNNING, TaskStatus(state=TaskState.FAILED)], ids=["running", "restarting"])
def test_a_forced_deletion_stops_only_the_users_of_the_volume(status: TaskStatus) -> None:
    feed = Feed()
    feed.add_nodes(1)
    user, other = start(feed, "db", "data", status), start(feed, "web", "files")
    feed.accepted(c.DeleteVolume("data", force=True))
    stopped = feed.state.tasks[user.id]
    assert stopped.desired_state is DesiredState.REMOVED
    assert stopped.placement_message == "stopped: its volume data was deleted"
    assert feed.state.tasks[other.id] == other


@pytest.mark.parametrize(
    ("level", "status"),
    [(8, RUNNING), (LEVEL, TaskStatus(state=TaskState.COMPLETED, exit_code=0, final=True))],
    ids=["earlier-level", "completed"],
)
def test_a_forced_deletion_leaves_the_task(level: int, status: TaskStatus) -> None:
    feed = Feed(level=level)
    feed.add_nodes(1)
    user = start(feed, "db", "data", status)
    feed.accepted(c.DeleteVolume("data", force=True))
    assert feed.state.tasks[user.id] == user


def test_the_users_of_a_share_keep_running_because_its_data_stays() -> None:
    feed = Feed()
    feed.add_nodes(1)
    feed.accepted(c.CreateVolume(Volume(name="data", type="nfs", server="nas", path="/data", created_at_s=0.0)))
    user = start(feed, "db", "data")
    feed.accepted(c.DeleteVolume("data", force=True))
    assert feed.state.tasks[user.id] == user
