"""New images in the state: what a result is worth when the app has changed meanwhile."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import STACK_LABEL
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.image import ImageFound
from consensus.model.image_update import ImageUpdates, NewImage
from consensus.model.side_container import SideContainer
from consensus.model.update_strategy import RollingUpdate
from consensus.outcomes import Refusal
from consensus.queries.apps.image_updates import list_polled_images
from consensus.store.state import State
from tests.consensus.making import CLUSTER, Feed, spec

OLD, NEW, OTHER = (f"sha256:{digit * 64}" for digit in "123")
WEB = spec(image_digest=OLD, image_updates=ImageUpdates(mode="auto"))


def deploy(app):
    feed = Feed()
    feed.accepted(c.DeployApp(app))
    return feed


def find(image="busybox", replaces=OLD):
    return c.RecordImageCheck("web", (NewImage(image=image, replaces=replaces, found=ImageFound(NEW, [])),))


def test_a_sidecar_gets_its_new_image_and_the_others_keep_theirs():
    feed = deploy(replace(WEB, sidecars=[SideContainer(name="logs", image="logs:1", image_digest=OLD)]))
    feed.accepted(find("logs:1"), c.DeployNewImages("web"))
    [deployment] = feed.state.deployments.values()
    assert (deployment.change.spec.image_digest, deployment.change.spec.sidecars[0].image_digest) == (OLD, NEW)


def test_a_migration_runs_with_the_new_image():
    hooks = Hooks(pre=Hook(image="busybox", command=["migrate"]))
    feed = deploy(replace(WEB, update_strategy=RollingUpdate(hooks=hooks)))
    feed.accepted(find(), c.DeployNewImages("web"))
    [deployment] = feed.state.deployments.values()
    assert (deployment.strategy.hooks.pre.image_digest, deployment.reason) == (NEW, "")


@pytest.mark.parametrize(
    ("app", "commands"),
    [
        (WEB, [find(replaces=OTHER)]),
        (WEB, [find("busybox:2")]),
        (WEB, [replace(find(), problem="refused")]),
        (replace(WEB, replicas=0), [find()]),
        (replace(WEB, image_updates=ImageUpdates(mode="notify")), [find()]),
        (replace(WEB, pull_policy="never"), [find()]),
    ],
)
def test_no_rollout_begins_for_a_result_about_an_outdated_app(app, commands):
    feed = deploy(app)
    feed.accepted(*commands)
    assert isinstance(feed(c.DeployNewImages("web")), Refusal)
    assert not feed.state.deployments


def test_the_image_update_row_is_deleted_with_its_app():
    feed = deploy(WEB)
    assert list(feed.state.image_checks) == ["web"]
    feed.accepted(c.DeleteApp("web"))
    assert (list(feed.state.image_checks), type(feed(find()))) == ([], Refusal)


@pytest.mark.parametrize(
    ("fields", "is_watched"),
    [
        ({}, True),
        ({"privileged": True}, False),
        ({"privileged": True, "labels": {"hivemind.delegated": "true"}}, True),
        ({"labels": {STACK_LABEL: "shop"}}, False),
    ],
)
def test_permission_to_push_images_grants_no_node_access(fields, is_watched, monkeypatch):
    assert list_polled_images(State(cluster=CLUSTER), replace(WEB, **fields)) == [("busybox", OLD)]
    monkeypatch.setattr(State, "find_registry_image", lambda *_: ImageFound(NEW, []))
    assert bool(list_polled_images(State(cluster=CLUSTER), replace(WEB, **fields))) == is_watched
