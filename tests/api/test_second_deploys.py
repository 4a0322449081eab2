"""Tests that redeploying a compose project behaves as with docker compose, or reports the difference."""

from typing import Any

import pytest

from api.deps import ImageUnresolved
from consensus.apply.stack_change_blockers import find_target_spec
from tests.api.test_routes_stacks import map_object_changes, put_stack

OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")
CIPHERTEXT = "ENC[AES256_GCM,data:Tr7o=,iv:1=,tag:No=,type:str]"


async def deploy_text(admin: Any, text: str, *, profiles: str = "", **options: Any) -> Any:
    body = {"file": text, "environment": {"COMPOSE_PROFILES": profiles}}
    status, read = await admin.send("POST", "/stacks/shop/compose", body)
    assert status == 200, read
    status, answer = await put_stack(admin, read["compose"], **options)
    assert status == 200, answer
    return answer


@pytest.mark.parametrize(
    ("policy", "options", "change"),
    [
        ("missing", {}, "none"),
        ("always", {}, "update"),
        ("missing", {"pull": True}, "update"),
        ("never", {"pull": True}, "none"),
    ],
)
async def test_a_tag_is_resolved_again_on_request(
    admin: Any, world: Any, policy: str, options: Any, change: str
) -> None:
    text = f"services: {{web: {{image: web, pull_policy: {policy}}}}}"
    world.registry.images["web"] = OLD
    await deploy_text(admin, text)
    assert map_object_changes(await deploy_text(admin, text, **options)) == {"app web": "none"}
    world.registry.images["web"] = ImageUnresolved("the registry is down")
    answer = await deploy_text(admin, text, **options)
    assert (map_object_changes(answer), "the registry is down" in str(answer["warnings"])) == (
        {"app web": "none"},
        change == "update",
    )
    world.registry.images["web"] = NEW
    assert map_object_changes(await deploy_text(admin, text, **options)) == {"app web": change}


async def test_the_services_of_other_profiles_stay(admin: Any, world: Any) -> None:
    text = "services: {web: {image: a}, backup: {image: a, profiles: [ops]}}"
    await deploy_text(admin, text, profiles="ops")
    assert map_object_changes(await deploy_text(admin, text, prune=True)) == {"app web": "none"}
    assert map_object_changes(await deploy_text(admin, "services: {web: {image: a}}")) == {
        "app web": "none",
        "app backup": "delete",
    }


async def test_another_project_of_the_same_name_deletes_nothing_without_confirmation(admin: Any, world: Any) -> None:
    await deploy_text(admin, "services: {web: {image: a, ports: ['81:80']}}")
    status, error = await put_stack(
        admin, {"services": {"wiki": {"image": "a", "ports": [{"target": 1, "published": "81"}]}}}
    )
    assert (status, "--prune" in error["message"]) == (409, True)
    answer = await deploy_text(admin, "services: {wiki: {image: a}}")
    assert (map_object_changes(answer), "may be another project's" in str(answer["warnings"])) == (
        {"app wiki": "create"},
        True,
    )
    again = await deploy_text(admin, "services: {wiki: {image: a}}")
    assert map_object_changes(again) == {"app wiki": "none"}, (
        "the second deploy must not delete what the first one has spared"
    )
    assert map_object_changes(await deploy_text(admin, "services: {web: {image: a, ports: ['81:80']}}")) == {
        "app web": "none"
    }
    assert (
        map_object_changes(await deploy_text(admin, "services: {wiki: {image: a}}", prune=True))["app web"] == "delete"
    )


def with_volume(key: str, name: str | None) -> str:
    declared = "{}" if name is None else f"{{name: {name}}}"
    return f"services: {{db: {{image: a, volumes: ['{key}:/v']}}}}\nvolumes: {{{key}: {declared}}}"


@pytest.mark.parametrize(
    "history",
    [
        [("old", "rows", 0), ("new", "rows", 0), ("newer", "rows", 0), ("old", "rows", 0)],
        [("data", "blue", 0), ("data", "green", 1), ("data", "blue", 0), ("other", "green", 1)],
        [("data", None, 0), ("rows", "shop_data", 0)],
        # As a released version has stored a volume with `name: rows`.
        [("old", None, 0), ("old", "rows", 0), ("new", "rows", 0), ("newer", "rows", 0)],
    ],
)
async def test_a_volume_is_identified_by_its_name_field(admin: Any, world: Any, history: Any) -> None:
    """Each step has the key, the name, and the number of the volume that the service must get."""
    seen: list[str] = []
    if history[0] == ("old", None, 0):
        await admin.send(
            "POST", "/volumes/create", {"name": "old", "namespace": "shop", "labels": {"hivemind.stack": "shop"}}
        )
    for key, name, number in history:
        if name in ("blue", "green"):
            # Nothing ends rollouts here. This also shows that the label suffices.
            await admin.send("DELETE", "/stacks/shop")
        await deploy_text(admin, with_volume(key, name))
        state = world.fsm.state
        (mount,) = find_target_spec(state, state.apps["shop/db"]).volumes
        seen += {mount.name.removeprefix("shop/")} - set(seen)
        assert seen.index(mount.name.removeprefix("shop/")) == number
        assert len(state.volumes) == len(seen)


async def test_two_keys_with_one_name_are_one_volume(admin: Any, world: Any) -> None:
    text = "services: {db: {image: a, volumes: ['one:/a', 'two:/b']}}\nvolumes: {one: {name: rows}, two: {name: rows}}"
    assert map_object_changes(await deploy_text(admin, text)) == {"volume one": "create", "app db": "create"}


@pytest.mark.parametrize(
    ("project", "words"),
    [
        (
            {"services": {"a": {"image": "a", "environment": {"PASSWORD": CIPHERTEXT}}}},
            "variable PASSWORD: is ciphertext of SOPS",
        ),
        (
            {"services": {"a": {"image": "a"}}, "secrets": {"key": {"content": CIPHERTEXT}}},
            "secret key: is ciphertext of SOPS",
        ),
        (
            {"services": {"a": {"image": "a"}}, "x-hivemind": {"image_updates": "NOTIFY"}},
            "expected one of auto, notify",
        ),
    ],
)
async def test_a_refusal_says_how_to_fix_the_project(admin: Any, project: Any, words: str) -> None:
    status, error = await put_stack(admin, project)
    assert (status, words in error["message"]) == (400, True), error


async def test_services_that_share_a_tag_get_its_new_image_together(admin: Any, world: Any) -> None:
    world.registry.images["shop"] = OLD
    await deploy_text(admin, "services: {web: {image: shop}, worker: {image: shop}}")
    world.registry.images["shop"] = NEW
    answer = await deploy_text(admin, "services: {web: {image: shop, user: ann}, worker: {image: shop}}")
    assert map_object_changes(answer) == {"app web": "update", "app worker": "update"}
    assert "shop: is a new image" in str(answer["warnings"])
    assert {find_target_spec(world.fsm.state, app).image_digest for app in world.fsm.state.apps.values()} == {NEW}


async def test_naming_a_volume_creates_a_new_one_with_a_warning(admin: Any) -> None:
    text = "{services: {db: {image: a, volumes: ['data:/data']}}, volumes: {data: {%s}}}"
    await deploy_text(admin, text % "")
    assert map_object_changes(await deploy_text(admin, text % "name: shop_data")) == {
        "volume data": "none",
        "app db": "none",
    }
    assert "volume data, which db has there now, stays" in str(
        (await deploy_text(admin, text % "name: other"))["warnings"]
    )
    assert map_object_changes(await deploy_text(admin, text % ""))["volume data"] == "none"


@pytest.mark.parametrize(("policy", "digest"), [("always", NEW), ("missing", OLD)])
async def test_a_restart_follows_the_tag_if_the_app_always_pulls(
    admin: Any, world: Any, policy: str, digest: str
) -> None:
    world.registry.images["web"] = OLD
    await admin.send("POST", "/deploy", {"name": "web", "image": "web", "pull_policy": policy})
    world.registry.images["web"] = NEW
    assert (await admin.send("POST", "/restart", {"name": "web"}))[0] == 200
    assert find_target_spec(world.fsm.state, world.fsm.state.apps["web"]).image_digest == digest


@pytest.mark.parametrize(("policy", "image"), [("always", "report"), ("missing", f"report@{OLD}")])
async def test_each_run_of_a_schedule_pulls_the_tag_on_request(admin: Any, world: Any, policy: str, image: str) -> None:
    world.registry.images["report"] = OLD
    await admin.send("POST", "/jobs", {"name": "a", "image": "report", "schedule": "@daily", "pull_policy": policy})
    assert world.fsm.state.jobs["a"].spec.pinned_image == image
