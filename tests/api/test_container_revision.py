"""Tests the revision of a container, which distinguishes old from new replicas while both run."""

from typing import Any

from api.views.container import make_container_item
from consensus import commands as c
from consensus.model.deployment import Change, Deployment, DeploymentAction
from consensus.model.job import JobSpec
from consensus.model.update_strategy import BlueGreen
from tests.consensus.making import Feed, spec


def revisions(feed: Feed) -> list[int | None]:
    return [make_container_item(feed.state, task).revision for task in feed.tasks()]


def deployment(feed: Feed) -> Deployment:
    (only,) = feed.state.deployments.values()
    return only


def test_a_container_has_the_number_of_its_revision_once_that_is_in_the_history() -> None:
    feed = Feed()
    feed.add_nodes(1)
    feed.accepted(c.DeployApp(spec("web", 1)))
    assert revisions(feed) == [1]
    feed.accepted(c.CreateDeployment("web", Change(image="new"), BlueGreen(keep_old="1m"), execute=True))
    feed.accepted(c.CreateTasks("web", [1], deployment(feed).new_revisions[0]))
    assert revisions(feed) == [1, None]
    feed.accepted(c.AdvanceDeployment(deployment(feed).id, deployment(feed).version, DeploymentAction.PROMOTE))
    assert revisions(feed) == [1, 2]
    feed.accepted(c.CreateJob(JobSpec(name="report", image="busybox")))
    (attempt,) = feed.tasks("report")
    assert make_container_item(feed.state, attempt).revision is None


async def test_the_container_list_shows_a_revision_as_soon_as_it_is_in_the_history(admin: Any, world: Any) -> None:
    """The replica itself does not change at that moment, so a cached list entry must not hide the new number."""
    await world.deploy("web", replicas=1)
    await world.propose(c.CreateDeployment("web", Change(image="new"), BlueGreen(keep_old="1m"), execute=True))
    (made,) = world.fsm.state.deployments.values()
    await world.propose(c.CreateTasks("web", [1], made.new_revisions[0]))

    async def shown() -> list[int | None]:
        numbers = [item["revision"] for item in (await admin.get("/containers"))["containers"]]
        return sorted(numbers, key=lambda number: number or 0)

    assert await shown() == [None, 1]
    await world.propose(c.AdvanceDeployment(made.id, made.version, DeploymentAction.PROMOTE))
    assert await shown() == [1, 2]
