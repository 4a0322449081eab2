"""Tests the pinning of an image's tag to a digest at deploy time, also while the registry is unavailable."""

from typing import Any

import pytest

from api.deps import ImageMissing, ImageUnresolved
from consensus.commands import AdvanceDeployment
from consensus.model.deployment import DeploymentAction

ONE, TWO = "sha256:" + "1" * 64, "sha256:" + "2" * 64
APP = {"name": "web", "image": "web:1"}


async def _deploy_app(world: Any, admin: Any, **more: Any) -> Any:
    world.registry.images = {"web:1": ONE}
    status, answer = await admin.send("POST", "/deploy", APP | more)
    assert status == 201, answer
    world.registry.asked.clear()
    return answer


async def _finish_deployment(world: Any) -> None:
    """Advance the running deployment to its end, as the leader would."""
    state = world.fsm.state
    deployment = state.deployments[state.apps["web"].rollout]
    for move in (
        [DeploymentAction.COMPLETE] if deployment.promoted else [DeploymentAction.PROMOTE, DeploymentAction.COMPLETE]
    ):
        version = world.fsm.state.deployments[deployment.id].version
        await world.propose(AdvanceDeployment(deployment.id, version, move))


async def test_a_deploy_resolves_its_image_once_and_all_views_show_the_digest(world: Any, admin: Any) -> None:
    world.registry.images = {"web:1": ONE}
    status, answer = await admin.send("POST", "/deploy", APP | {"replicas": 3})
    assert (status, world.registry.asked) == (201, ["web:1"])
    assert "warnings" not in answer
    app = await admin.get("/apps/web")
    assert (app["image"], app["image_digest"], app["resolve_image"]) == ("web:1", ONE, True)
    assert app["image_architectures"] == ["amd64"]
    containers = (await admin.get("/containers"))["containers"]
    assert {(item["image"], item["image_digest"]) for item in containers} == {("web:1", ONE)}
    (revision,) = (await admin.get("/apps/web/history"))["revisions"]
    assert (revision["image_digest"], revision["spec"]["image_digest"]) == (ONE, ONE)
    query = {"query": '{ app(id: "web") { image image_digest containers { image_digest } } }'}
    _, body, _ = await admin.request("POST", "/graphql", query)
    assert body["data"]["app"] == {"image": "web:1", "image_digest": ONE, "containers": [{"image_digest": ONE}] * 3}


@pytest.mark.parametrize(
    "more",
    [
        {"image": f"web:1@{TWO}"},
        {"image_digest": TWO},
        {"resolve_image": False},
        {"pull_policy": "never"},
    ],
)
async def test_an_image_with_a_digest_or_without_resolve_image_is_not_resolved(
    world: Any, admin: Any, more: Any
) -> None:
    world.registry.images = {"web:1": ONE}
    status, answer = await admin.send("POST", "/deploy", APP | more)
    assert (status, world.registry.asked) == (201, []), answer
    assert (await admin.get("/apps/web"))["image_digest"] == (
        None if {"resolve_image", "pull_policy"} & {*more} else TWO
    )


async def test_an_image_without_a_registry_has_no_digest(world: Any, admin: Any) -> None:
    status, answer = await admin.send("POST", "/deploy", APP)
    assert status == 201
    assert "warnings" not in answer
    assert (await admin.get("/apps/web"))["image_digest"] is None


async def test_invalid_digests_are_refused_before_the_registry_is_asked(world: Any, admin: Any) -> None:
    for more, field in (
        ({"image_digest": "sha256:12"}, "image_digest: expected sha256: and 64 hexadecimal digits"),
        (
            {"image": f"web@{ONE}", "image_digest": TWO},
            "image_digest: expected none, or the digest in the name of the image",
        ),
        ({"resolve_image": "no"}, "resolve_image: expected `bool`"),
        ({"image_architectures": [""]}, "image_architectures[0]: expected `str` of length >= 1"),
    ):
        status, error = await admin.send("POST", "/deploy", APP | more)
        assert (status, field in error["message"]) == (400, True), error
    assert (world.registry.asked, len(world.fsm.state.apps)) == ([], 0)


async def test_an_unavailable_registry_causes_a_warning_but_no_failed_deploy(world: Any, admin: Any) -> None:
    world.registry.images = {"web:1": ImageUnresolved("registry docker.io did not respond within 5 s")}
    for path in ("/deploy?dry_run=true", "/deploy"):
        status, answer = await admin.send("POST", path, APP)
        assert status < 300
        assert answer["warnings"] == [
            "image web:1 is not pinned to a digest, and nodes may run different ones: registry docker.io did not"
            " respond within 5 s"
        ]
    assert (await admin.get("/apps/web"))["image_digest"] is None


async def test_a_plan_names_a_missing_image(world: Any, admin: Any) -> None:
    world.registry.images = {"web:1": ImageMissing("manifest unknown: manifest unknown")}
    stack = {"compose": {"services": {"web": {"image": "web:1"}}}, "dry_run": True}
    for request in (("POST", "/deploy?dry_run=true", APP), ("PUT", "/stacks/shop", stack)):
        _, answer = await admin.send(*request)
        assert "image not found: the registry has no web:1; check its name and tag" in answer["warnings"]


async def test_a_dry_run_shows_the_digest(world: Any, admin: Any) -> None:
    world.registry.images = {"web:1": ONE}
    status, answer = await admin.send("POST", "/deploy?dry_run=true", APP)
    assert (status, answer["image_digest"]) == (200, ONE)


async def test_a_put_of_a_tag_with_a_new_digest_starts_a_rollout(world: Any, admin: Any) -> None:
    await _deploy_app(world, admin)
    world.registry.images = {"web:1": TWO}
    status, answer = await admin.send("PUT", "/apps/web", APP)
    assert (status, world.registry.asked) == (200, ["web:1"])
    detail = await admin.get(f"/deployments/{answer['deployment_id']}")
    assert (detail["image"], detail["image_digest"], detail["status"]) == ("web:1", TWO, "in_progress")
    assert (await admin.get("/apps/web"))["image_digest"] == ONE
    await _finish_deployment(world)
    assert (await admin.get("/apps/web"))["image_digest"] == TWO
    status, answer = await admin.send("POST", "/apps/web/rollback", {})
    assert status == 200, answer
    assert (await admin.get(f"/deployments/{answer['deployment_id']}"))["image_digest"] == ONE
    assert world.registry.asked == ["web:1"]


async def test_a_put_of_an_earlier_spec_keeps_its_digest_without_asking_the_registry(world: Any, admin: Any) -> None:
    await _deploy_app(world, admin)
    (revision,) = (await admin.get("/apps/web/history"))["revisions"]
    world.registry.images = {"web:1": TWO, "web:2": TWO}
    status, answer = await admin.send("PUT", "/apps/web", revision["spec"] | {"env": {"A": "1"}})
    assert (status, world.registry.asked) == (200, [])
    assert (await admin.get(f"/deployments/{answer['deployment_id']}"))["image_digest"] == ONE
    await _finish_deployment(world)
    # With an edited image, the digest left in the spec belongs to the previous image and must not be used.
    status, answer = await admin.send("PUT", "/apps/web", revision["spec"] | {"image": "web:2"})
    assert (status, world.registry.asked) == (200, ["web:2"])
    assert (await admin.get(f"/deployments/{answer['deployment_id']}"))["image_digest"] == TWO


async def test_an_update_keeps_the_previous_digest_while_the_registry_is_unavailable(world: Any, admin: Any) -> None:
    await _deploy_app(world, admin)
    world.registry.images = {"web:1": ImageUnresolved("it is away")}
    status, answer = await admin.send("PUT", "/apps/web", APP | {"env": {"A": "1"}})
    assert (status, answer["warnings"]) == (200, [f"image web:1 stays at {ONE}: it is away"])
    assert (await admin.get(f"/deployments/{answer['deployment_id']}"))["image_digest"] == ONE


async def test_a_deployment_resolves_an_image_only_if_its_body_names_one(world: Any, admin: Any) -> None:
    await _deploy_app(world, admin)
    world.registry.images = {"web:1": TWO}
    for body, digest, asked in (
        ({"replicas": 3}, ONE, []),
        ({"environment": {"A": "1"}}, ONE, []),
        ({"image": "web:1"}, TWO, ["web:1"]),
        ({"image": "web:1", "resolve_image": False}, None, []),
        ({"image": "web:1", "image_digest": ONE}, ONE, []),
    ):
        world.registry.asked.clear()
        status, answer = await admin.send("POST", "/deployments", {"app_name": "web", **body})
        assert (status, world.registry.asked) == (201, asked), body
        assert (await admin.get(f"/deployments/{answer['id']}"))["image_digest"] == digest, body
    status, error = await admin.send("POST", "/deployments", {"app_name": "web", "image_digest": ONE})
    assert (status, error["message"]) == (400, "image_digest: expected image, too")


async def test_images_of_hooks_and_variants_are_resolved_for_each_deployment(world: Any, admin: Any) -> None:
    """The strategy stored in the app keeps the hook's image without a digest, so each deployment resolves it again."""
    hooks = {"hooks": {"pre": {"command": "migrate", "image": "migrate:1"}}}
    await _deploy_app(world, admin, replicas=2, update_strategy={"type": "rolling-update", **hooks})
    world.registry.images = {"migrate:1": ONE, "web:2": TWO}
    for strategy in (None, {"type": "canary", **hooks}):
        world.registry.asked.clear()
        status, answer = await admin.send("POST", "/deployments", {"app_name": "web", "strategy": strategy})
        assert (status, world.registry.asked) == (201, ["migrate:1"])
        hook = (await admin.get(f"/deployments/{answer['id']}"))["strategy"]["hooks"]["pre"]
        assert (hook["image"], hook["image_digest"]) == ("migrate:1", ONE)
    assert "image_digest" not in (await admin.get("/apps/web"))["update_strategy"]["hooks"]["pre"]
    test = {"type": "ab-testing", "variants": [{"image": "web:2", "percentage": 50}]}
    _, answer = await admin.send("POST", "/deployments", {"app_name": "web", "strategy": test})
    (variant,) = (await admin.get(f"/deployments/{answer['id']}"))["strategy"]["variants"]
    assert (variant["image"], variant["image_digest"]) == ("web:2", TWO)


async def test_scaling_and_restarting_do_not_ask_the_registry(world: Any, admin: Any) -> None:
    await _deploy_app(world, admin)
    assert (await admin.send("POST", "/scale", {"name": "web", "replicas": 3}))[0] == 200
    assert (await admin.send("POST", "/restart", {"name": "web"}))[0] == 200
    assert (world.registry.asked, (await admin.get("/apps/web"))["image_digest"]) == ([], ONE)


async def test_the_image_of_a_job_is_resolved_when_the_job_is_created_or_replaced(world: Any, admin: Any) -> None:
    job = {"name": "report", "image": "web:1", "schedule": "@daily"}
    world.registry.images = {"web:1": ONE}
    assert (await admin.send("POST", "/jobs", job))[0] == 201
    assert (await admin.get("/jobs/report"))["image_digest"] == ONE
    world.registry.images = {"web:1": TWO}
    assert (await admin.send("POST", "/jobs/report/trigger"))[0] == 201
    assert {item["image_digest"] for item in (await admin.get("/containers"))["containers"]} == {ONE}
    assert (await admin.send("PUT", "/jobs/report", job))[0] == 200
    assert (await admin.get("/jobs/report"))["image_digest"] == TWO
    world.registry.images = {"web:1": ImageUnresolved("it is away")}
    _, answer = await admin.send("PUT", "/jobs/report", job)
    assert answer["warnings"] == [f"image web:1 stays at {TWO}: it is away"]
    assert world.registry.asked == ["web:1"] * 3


async def test_images_are_not_pinned_until_all_nodes_support_digests(make_world: Any, make_client: Any) -> None:
    """Older nodes cannot read the field, so pinning would make every deploy fail with 409 during a rolling upgrade."""
    world = make_world()
    await world.found(feature_level=1)
    admin = make_client(world, await world.login())
    world.registry.images = {"web:1": ONE}
    status, answer = await admin.send("POST", "/deploy", APP)
    assert (status, answer["warnings"][0].rpartition(": ")[2]) == (201, "not all nodes are upgraded")
    assert (await admin.get("/apps/web"))["image_digest"] is None


async def test_the_images_of_sidecars_are_resolved_again_when_their_image_names_change(world: Any, admin: Any) -> None:
    proxy = {"name": "proxy", "image": "proxy:1"}
    await _deploy_app(world, admin)
    world.registry.images |= {"proxy:1": TWO, "proxy:2": ONE}
    status, answer = await admin.send("PUT", "/apps/web", APP | {"sidecars": [proxy], "init_containers": []})
    assert (status, sorted(world.registry.asked)) == (200, ["proxy:1", "web:1"]), answer
    await _finish_deployment(world)
    (shown,) = (await admin.get("/apps/web"))["sidecars"]
    assert (shown["image_digest"], shown["image_architectures"]) == (TWO, ["amd64"])
    status, answer = await admin.send("PUT", "/apps/web", APP | {"sidecars": [shown | {"image": "proxy:2"}]})
    assert status == 200, answer
    await _finish_deployment(world)
    assert (await admin.get("/apps/web"))["sidecars"][0]["image_digest"] == ONE
