"""Tests applying image update results, also when the app has changed in the meantime."""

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


def make_image_check_command(image="busybox", replaces=OLD):
    return c.RecordImageCheck("web", (NewImage(image=image, replaces=replaces, found=ImageFound(NEW, [])),))


def test_a_sidecar_gets_its_new_image_and_the_others_keep_theirs():
    feed = deploy(replace(WEB, sidecars=[SideContainer(name="logs", image="logs:1", image_digest=OLD)]))
    feed.accepted(make_image_check_command("logs:1"), c.DeployNewImages("web"))
    [deployment] = feed.state.deployments.values()
    assert (deployment.change.spec.image_digest, deployment.change.spec.sidecars[0].image_digest) == (OLD, NEW)


def test_a_migration_runs_with_the_new_image():
    hooks = Hooks(pre=Hook(image="busybox", command=["migrate"]))
    feed = deploy(replace(WEB, update_strategy=RollingUpdate(hooks=hooks)))
    feed.accepted(make_image_check_command(), c.DeployNewImages("web"))
    [deployment] = feed.state.deployments.values()
    assert (deployment.strategy.hooks.pre.image_digest, deployment.reason) == (NEW, "")


@pytest.mark.parametrize(
    ("app", "commands"),
    [
        (WEB, [make_image_check_command(replaces=OTHER)]),
        (WEB, [make_image_check_command("busybox:2")]),
        (WEB, [replace(make_image_check_command(), problem="refused")]),
        (replace(WEB, replicas=0), [make_image_check_command()]),
        (replace(WEB, image_updates=ImageUpdates(mode="notify")), [make_image_check_command()]),
        (replace(WEB, pull_policy="never"), [make_image_check_command()]),
    ],
)
def test_an_image_check_for_an_outdated_app_spec_starts_no_rollout(app, commands):
    feed = deploy(app)
    feed.accepted(*commands)
    assert isinstance(feed(c.DeployNewImages("web")), Refusal)
    assert not feed.state.deployments


def test_the_image_update_row_is_deleted_with_its_app():
    feed = deploy(WEB)
    assert list(feed.state.image_checks) == ["web"]
    feed.accepted(c.DeleteApp("web"))
    assert (list(feed.state.image_checks), type(feed(make_image_check_command()))) == ([], Refusal)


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
