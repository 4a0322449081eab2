"""Tests which changes replace or keep a revision's image digests, and that a rollback restores them."""

from typing import Any

import pytest

from consensus import commands as c
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.job import JobSpec
from consensus.model.update_strategy import ABTesting, RollingUpdate, Simple, Variant
from consensus.store.state import State
from tests.consensus.apply.test_deployment import advance_deployment, begin, get_deployment, get_deployment_id
from tests.consensus.making import Feed, spec

OLD, NEW = "sha256:" + "1" * 64, "sha256:" + "2" * 64


@pytest.fixture
def feed() -> Feed:
    made = Feed()
    made.accepted(c.DeployApp(spec("web", 4, image_digest=OLD)))
    return made


def _list_task_images(state: State, app: str = "web") -> set[str]:
    """The images, with digests, that engines pull for the tasks of `app`."""
    return {state.resolve_task_spec(task).pinned_image for task in state.list_app_tasks(app)}


def _finish_deployment(feed: Feed, deployment_id: str) -> None:
    """Advance a deployment of the `simple` strategy to its end."""
    advance_deployment(feed, deployment_id, DeploymentAction.STEP, DeploymentAction.PROMOTE, DeploymentAction.COMPLETE)


def test_a_new_digest_of_the_same_tag_is_a_new_revision_that_can_be_rolled_back(feed: Feed) -> None:
    assert _list_task_images(feed.state) == {f"busybox@{OLD}"}
    before = feed.state.apps["web"].revision
    deployment_id = begin(feed, Simple(), image="busybox", image_digest=NEW)
    assert not get_deployment(feed, deployment_id).in_place
    assert (get_deployment(feed, deployment_id).image, get_deployment(feed, deployment_id).image_digest) == (
        "busybox",
        NEW,
    )
    _finish_deployment(feed, deployment_id)
    app = feed.state.apps["web"]
    assert (app.spec.image, app.spec.image_digest) == ("busybox", NEW)
    assert [feed.state.specs["web", entry.revision].image_digest for entry in app.history] == [OLD, NEW]
    feed.accepted(c.RollbackDeployment(deployment_id))
    app = feed.state.apps["web"]
    assert (app.revision, app.spec.image_digest) == (before, OLD)


@pytest.mark.parametrize("change", [{"replicas": 6}, {"environment": {"A": "1"}}, {"labels": {"a": "b"}}])
def test_other_changes_keep_the_digest(feed: Feed, change: dict[str, Any]) -> None:
    deployment_id = get_deployment_id(feed(c.CreateDeployment("web", Change(**change), Simple(), execute=True)))
    assert get_deployment(feed, deployment_id).image_digest == OLD
    (revision,) = get_deployment(feed, deployment_id).new_revisions
    assert feed.state.specs["web", revision].image_digest == OLD
    feed.accepted(c.ScaleApp("web", 5))
    feed.accepted(c.RestartApp("web"))
    assert _list_task_images(feed.state) == {f"busybox@{OLD}"}


def test_a_new_image_without_a_digest_does_not_inherit_one(feed: Feed) -> None:
    _finish_deployment(feed, begin(feed, Simple(), image="other"))
    assert feed.state.apps["web"].spec.pinned_image == "other"


def test_changing_only_resolve_image_replaces_no_replica(feed: Feed) -> None:
    changed = spec("web", 4, image_digest=OLD, resolve_image=False)
    deployment_id = get_deployment_id(feed(c.CreateDeployment("web", Change(spec=changed), execute=True)))
    assert get_deployment(feed, deployment_id).in_place
    assert not feed.state.apps["web"].spec.resolve_image


def test_each_variant_has_its_own_digest(feed: Feed) -> None:
    variants = [
        Variant(image="web:a", image_digest=OLD, percentage=50),
        Variant(image="web:b", image_digest=NEW, percentage=50),
    ]
    deployment_id = begin(feed, ABTesting(variants=variants, winner="manual"), image="busybox", image_digest=OLD)
    revisions = get_deployment(feed, deployment_id).new_revisions
    images = [feed.state.specs["web", revision].pinned_image for revision in revisions]
    assert images == [f"web:a@{OLD}", f"web:b@{NEW}"]
    feed.accepted(c.PromoteDeployment(deployment_id, "b"))
    assert (get_deployment(feed, deployment_id).image, get_deployment(feed, deployment_id).image_digest) == (
        "web:b",
        NEW,
    )


@pytest.mark.parametrize(
    ("hook", "expected"),
    [
        (Hook(command="true"), f"busybox@{NEW}"),
        (Hook(command="true", image="migrate:1", image_digest=OLD), f"migrate:1@{OLD}"),
        (Hook(command="true", image="migrate:1"), "migrate:1"),
    ],
)
def test_a_hook_runs_its_own_image_or_the_new_one(feed: Feed, hook: Hook, expected: str) -> None:
    strategy = RollingUpdate(hooks=Hooks(pre=hook))
    deployment_id = begin(feed, strategy, image="busybox", image_digest=NEW)
    assert _list_task_images(feed.state, deployment_id) == {expected}


def test_runs_use_the_digest_that_their_job_had_at_the_start() -> None:
    feed = Feed()
    feed.accepted(c.CreateJob(JobSpec(name="report", image="busybox", image_digest=OLD)))
    assert _list_task_images(feed.state, "report") == {f"busybox@{OLD}"}
    feed.accepted(c.UpdateJob(JobSpec(name="report", image="busybox", image_digest=NEW)))
    feed.accepted(c.TriggerJob("report"))
    assert _list_task_images(feed.state, "report") == {f"busybox@{OLD}", f"busybox@{NEW}"}
