"""Tests the commands for images stored in the cluster's registry."""

from consensus.apply.cluster_image import list_used_digests
from consensus.commands import (
    AdvanceDeployment,
    CreateDeployment,
    CreatePipeline,
    DeleteApp,
    DeployApp,
    ForgetImages,
    Holders,
    PushImage,
    RemoveImageName,
    ReportImageHolders,
    RollbackDeployment,
)
from consensus.model.app_spec import AppSpec
from consensus.model.cluster_image import ImageVersion
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.namespace import Reach
from consensus.model.pipeline import Pipeline, PipelineBuild, PipelineSpec
from consensus.model.pipeline_step import PipelineStep
from consensus.model.side_container import SideContainer
from consensus.model.update_strategy import Simple
from consensus.queries.namespace_authorization import check_permission_scope
from tests.consensus.making import Feed

ONE, TWO = f"sha256:{'1' * 64}", f"sha256:{'2' * 64}"


def _make_image_version(digest: str) -> ImageVersion:
    return ImageVersion(digest=digest, size_bytes=10, blobs=[digest], holders=["n1", "n2"])


def test_a_name_resolves_to_the_newest_image_and_revisions_keep_their_own() -> None:
    feed = Feed()
    feed.accepted(PushImage(namespace="shop", image="docker.io/library/web:1", version=_make_image_version(ONE)))
    feed.accepted(DeployApp(spec=AppSpec(name="web", namespace="shop", image="web:1", image_digest=ONE)))
    feed.accepted(PushImage(namespace="shop", image="web:1", version=_make_image_version(TWO)))
    state = feed.state
    assert state.find_registry_image("web:1", "shop") == state.cluster_images["shop/web:1"].current
    assert [version.digest for version in state.cluster_images["shop/web:1"].versions] == [TWO, ONE]
    assert (
        state.find_registry_image(f"web:1@{ONE}", "shop") == state.find_registry_image(f"web@{ONE}", "shop") is not None
    )
    assert state.find_registry_image("web:1", "default") is None
    assert state.find_registry_image("web:2", "shop") is None
    feed.accepted(ForgetImages(digests={"shop/web:1": [ONE, TWO]}))
    assert len(feed.state.cluster_images["shop/web:1"].versions) == 2
    feed.accepted(RemoveImageName(namespace="shop", image="web:1"))
    assert feed.state.find_registry_image("web:1", "shop") is None
    feed.accepted(DeleteApp(name="web" if "web" in feed.state.apps else "shop/web"))
    feed.accepted(ForgetImages(digests={"shop/web:1": [ONE, TWO]}))
    assert not feed.state.cluster_images


def _make_digest(number: int) -> str:
    return f"sha256:{number:064}"


def _list_digests_in_use(feed: Feed) -> list[int]:
    """The numbers of the digests that nobody may forget."""
    return sorted(int(digest.removeprefix("sha256:")) for _, digest in list_used_digests(feed.state, {"default"}))


def test_deployments_keep_their_images_until_they_end() -> None:
    """They pin digests when they are recorded, and the names may get other images before they are executed."""
    feed = Feed()
    feed.accepted(DeployApp(spec=AppSpec(name="web", image="web:1", image_digest=_make_digest(0))))
    hooks = Hooks(post=Hook(image="migrate", image_digest=_make_digest(1), command="up"))
    side = SideContainer(name="log", image="log", image_digest=_make_digest(3))
    changes = (
        Change(image="web:2", image_digest=_make_digest(2)),
        Change(spec=AppSpec(name="web", image=f"web:3@{_make_digest(4)}", sidecars=[side])),
    )
    for change in changes:
        feed.accepted(CreateDeployment(app="web", change=change, strategy=Simple(hooks=hooks)))
    assert _list_digests_in_use(feed) == [0, 1, 2, 3, 4]
    assert not list_used_digests(feed.state, {"shop"})
    feed.accepted(PushImage(namespace="default", image="migrate", version=_make_image_version(_make_digest(1))))
    feed.accepted(RemoveImageName(namespace="default", image="migrate"))
    forget = ForgetImages(digests={"default/migrate:latest": [_make_digest(1)]})
    feed.accepted(forget)
    assert feed.state.find_registry_image(f"migrate@{_make_digest(1)}", "default") is not None
    feed.accepted(*(RollbackDeployment(deployment_id) for deployment_id in feed.state.deployments), forget)
    assert _list_digests_in_use(feed) == [0]
    assert not feed.state.cluster_images


def test_pipelines_keep_the_images_of_their_steps() -> None:
    feed = Feed()
    steps = [
        PipelineStep(name="build", image=f"tools@{_make_digest(1)}", command="make"),
        PipelineStep(name="test", command="a"),
    ]
    spec = PipelineSpec(
        repository_url="https://example.com/web",
        steps=steps,
        build_config=PipelineBuild(docker_image=f"go@{_make_digest(2)}"),
    )
    feed.accepted(CreatePipeline(Pipeline(name="web", spec=spec)))
    assert _list_digests_in_use(feed) == [1, 2]


def test_a_rollback_hook_keeps_its_image_while_a_rollback_is_possible() -> None:
    feed = Feed()
    feed.accepted(DeployApp(spec=AppSpec(name="web", image="web:1", replicas=0)))
    hooks = Hooks(rollback=Hook(image="migrate", image_digest=_make_digest(1), command="down"))
    for strategy, used in ((Simple(hooks=hooks), [1]), (Simple(), [])):
        change = Change(labels={"with": str(used)})
        feed.accepted(CreateDeployment(app="web", change=change, strategy=strategy, execute=True))
        deployment_id = feed.state.apps["web"].rollout
        for move in (DeploymentAction.PROMOTE, DeploymentAction.COMPLETE):
            version = feed.state.deployments[deployment_id].version
            feed.accepted(AdvanceDeployment(deployment_id, version, move))
        assert _list_digests_in_use(feed) == used


def test_an_image_pushed_by_digest_gets_no_tag() -> None:
    feed = Feed()
    feed.accepted(PushImage(namespace="shop", image="team/web", version=_make_image_version(ONE)))
    for digest in (TWO, ONE, TWO):
        feed.accepted(PushImage(namespace="shop", image=f"team/web@{digest}", version=_make_image_version(digest)))
    latest, untagged = (feed.state.cluster_images[f"shop/team/web:{tag}"] for tag in ("latest", ""))
    assert (latest.digest, len(latest.versions)) == (ONE, 1)
    assert (untagged.current, [version.digest for version in untagged.versions]) == (None, [TWO, ONE])
    assert feed.state.find_registry_image(f"team/web@{TWO}", "shop") == untagged.versions[0]
    feed.accepted(ForgetImages(digests={untagged.id: [ONE, TWO]}))
    assert list(feed.state.cluster_images) == [latest.id]


def test_reported_image_holders_replace_the_previous_ones() -> None:
    feed = Feed()
    feed.accepted(PushImage(namespace="shop", image="web", version=_make_image_version(ONE)))
    feed.accepted(ReportImageHolders(holders=[Holders("shop/web:latest", ONE, ["n2", "n3"]), Holders("gone", ONE, [])]))
    current = feed.state.cluster_images["shop/web:latest"].current
    assert current is not None
    assert current.holders == ["n2", "n3"]


def test_image_permissions_are_those_of_the_namespace() -> None:
    reach = Reach("apps:create", ("shop",))
    pushes = {
        name: PushImage(namespace=name, image="web", version=_make_image_version(ONE)) for name in ("shop", "default")
    }
    assert check_permission_scope(Feed().state, pushes["shop"], reach) is None
    assert check_permission_scope(Feed().state, pushes["default"], reach) is not None
    assert check_permission_scope(Feed().state, RemoveImageName(namespace="default", image="web"), reach) is not None
