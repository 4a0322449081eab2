"""Tests anonymous volumes in specs, compose files and manifests, and the warning about data loss with their node."""

from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from api.app import create_app
from api.deploy_engine.model.desired_state import OWNER
from api.views.stack import LABEL
from consensus import commands as c
from consensus.log.feature_levels import ANONYMOUS_VOLUMES
from consensus.model.anonymous_volume import list_anonymous_paths
from consensus.model.app_spec import STACK_LABEL, AppSpec

STACK = {"compose": {"services": {"notes": {"image": "nginx", "volumes": [{"type": "volume", "target": "/notes"}]}}}}
POD = {"containers": [{"name": "cache", "image": "redis"}]}
MANIFESTS = {"objects": [{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "cache"}, "spec": POD}]}
PG = "/var/lib/postgresql"
IMAGES = {"redis": ["/data"], "pg17": [f"{PG}/data"], "pg18": [PG], "mongo": ["/data/configdb", "/data/db"]}
"""The `VOLUME` paths of the images that the node has."""


async def image_volumes(image: str, namespace: str) -> Sequence[str] | None:
    return IMAGES.get(image)


@pytest.fixture
async def world(make_world: Any, level: int) -> Any:
    made = make_world()
    made.app = create_app(replace(made.deps, image_volumes=image_volumes))
    await made.found(feature_level=level)
    return made


async def list_volume_warnings(admin: Any, method: str, path: str, body: Any) -> list[str]:
    status, answer = await admin.send(method, path, body)
    assert status < 300, answer
    return [text for text in answer.get("warnings", ()) if "anonymous volume" in text]


@pytest.mark.parametrize("path", ["/deploy", "/deploy?dry_run=true"])
@pytest.mark.parametrize(
    ("fields", "paths"),
    [
        ({"image": "redis"}, "/data"),
        ({"image": "nginx", "anonymous_volumes": ["/notes"]}, "/notes"),
        ({"image": "nginx", "sidecars": [{"name": "cache", "image": "redis"}]}, "/data"),
        ({"image": "nginx"}, ""),
        ({"image": "redis", "volumes": [{"name": "data", "mount_path": "/data/"}]}, ""),
        ({"image": "redis", "scratch": [{"mount_path": "/data"}]}, ""),
        ({"image": "redis", "image_volumes": "discard"}, ""),
        ({"image": "redis", "keep_lost": True}, ""),
    ],
)
async def test_a_deploy_warns_about_anonymous_volumes_in_advance(
    path: str, fields: dict[str, Any], paths: str, admin: Any
) -> None:
    found = await list_volume_warnings(admin, "POST", path, {"name": "db", **fields})
    assert [text.partition(" in an anonymous")[0] for text in found] == ([f"db has its data at {paths}"] * bool(paths))
    assert all("whose node is lost starts empty" in text and f"NAME:{paths}" in text for text in found)


@pytest.mark.parametrize(
    ("image", "mounted", "fields", "expected"),
    [
        ("pg18", f"{PG}/data", {}, f"Mount data:{PG} instead"),
        ("pg17", PG, {}, f"db mounts data at the wrong path, {PG}, where it gets no data"),
        ("pg17", f"{PG}/", {"keep_lost": True}, f"Mount data:{PG}/data instead"),
        ("pg17", PG, {"env": {"PGDATA": f"{PG}/data/pgdata"}}, f"Mount data:{PG}/data instead"),
        ("pg17", PG, {"env": {"PGDATA": f"{PG}/pgdata"}}, ""),
        ("pg17", "/data", {"env": {"PGDATA": "/data/pgdata"}}, ""),
        ("pg18", f"{PG}/data", {"env": {"PGDATA": f"{PG}/data"}}, ""),
        ("pg18", "/backups", {}, f"db has its data at {PG} in"),
        ("mongo", "/data/db", {}, ""),
        ("mongo", "/data/db", {"args": ["--configsvr"]}, "db has its data at /data/configdb in"),
        ("mongo", "/data", {}, "Mount data:/data/db instead"),
        ("mongo", "/backups", {}, "db has its data at /data/db in"),
    ],
)
async def test_the_warning_includes_the_data_path_of_a_database(
    image: str, mounted: str, fields: dict[str, Any], expected: str, admin: Any
) -> None:
    body = {"name": "db", "image": image, "volumes": [{"name": "data", "mount_path": mounted}], **fields}
    found = await list_volume_warnings(admin, "POST", "/deploy?dry_run=true", body)
    assert [expected in text for text in found] == [True] * bool(expected), found


async def test_the_volumes_of_an_unknown_image_are_known_once_it_runs(world: Any, admin: Any) -> None:
    (task_id,) = await world.deploy("db", replicas=1, image="postgres")
    assert "warnings" not in await admin.get("/apps/db")
    await world.propose(c.ClaimAnonymousVolumes("node-1", task_id, "", ["/rows"]))
    (shown,) = (await admin.get("/apps/db"))["warnings"]
    (volume,) = (await admin.get("/volumes"))["volumes"]
    assert (volume["used_by"], volume["node_id"]) == ([task_id], "node-1")
    body = {"name": "db", "image": "postgres:18", "update_strategy": {"type": "blue-green"}}
    assert "/rows" in shown
    (replaced,) = await list_volume_warnings(admin, "PUT", "/apps/db", body)
    assert replaced.startswith("update_strategy.type: blue-green does not apply")


async def test_an_app_keeps_its_data_under_the_name_that_the_warning_advises(world: Any, admin: Any) -> None:
    (task_id,) = await world.deploy("db", replicas=1, image="postgres")
    await world.propose(c.ClaimAnonymousVolumes("node-1", task_id, "", ["/rows"]))
    (shown,) = (await admin.get("/apps/db"))["warnings"]
    assert "NAME:/rows" in shown
    assert "the name that `hivemind volume ls` shows" in shown
    (volume,) = (await admin.get("/volumes"))["volumes"]
    mount = {"name": volume["name"], "mount_path": "/rows"}
    assert not await list_volume_warnings(
        admin, "PUT", "/apps/db", {"name": "db", "image": "postgres", "volumes": [mount]}
    )
    assert [each["name"] for each in (await admin.get("/volumes"))["volumes"]] == [volume["name"]]


@pytest.mark.parametrize(
    ("paths", "field"), [(["data"], "anonymous_volumes[0]"), (["/"], "anonymous_volumes[0]"), (["/a", "/a/"], "twice")]
)
async def test_bad_paths_are_refused(paths: list[str], field: str, admin: Any) -> None:
    status, error = await admin.send("POST", "/deploy", {"name": "db", "image": "nginx", "anonymous_volumes": paths})
    assert status == 400
    assert field in str(error)


async def test_a_stack_deletes_its_anonymous_volumes_only_if_asked(world: Any, admin: Any) -> None:
    assert await list_volume_warnings(admin, "PUT", "/stacks/shop", {**STACK, "dry_run": True})
    for query, left in (("", 1), ("?volumes=true", 0)):
        assert await list_volume_warnings(admin, "PUT", "/stacks/shop", STACK)
        state = world.fsm.state
        assert list_anonymous_paths(state.apps["shop/notes"].spec, "") == ["/notes"]
        (task_id,) = state.unplaced_task_ids
        await world.run([task_id])
        await world.propose(c.ClaimAnonymousVolumes("node-1", task_id, "", ["/notes"]))
        assert (await admin.send("DELETE", f"/stacks/shop{query}"))[0] == 200
        assert len(world.fsm.state.volumes) == left


async def test_pods_have_no_anonymous_volumes(world: Any, admin: Any) -> None:
    assert not await list_volume_warnings(admin, "POST", "/manifests", MANIFESTS)
    assert list_anonymous_paths(world.fsm.state.apps["cache"].spec, "", ["/data"]) == []


def test_specs_of_released_versions_are_recognised_by_their_labels() -> None:
    assert STACK_LABEL == LABEL
    assert list_anonymous_paths(AppSpec(name="db", image="redis", labels={OWNER: "shop"}), "", ["/data"]) == []


@pytest.mark.parametrize("level", [ANONYMOUS_VOLUMES - 1])
async def test_stacks_and_manifests_are_deployed_during_the_upgrade(world: Any, admin: Any) -> None:
    (warning,) = await list_volume_warnings(admin, "PUT", "/stacks/shop", STACK)
    assert "Until all nodes are upgraded" in warning
    assert (await admin.send("POST", "/manifests", MANIFESTS))[0] < 300
    assert list_anonymous_paths(world.fsm.state.apps["shop/notes"].spec, "") == ["/notes"]


async def test_an_image_that_has_lost_its_volume_gets_a_warning(world: Any, admin: Any) -> None:
    (task_id,) = await world.deploy("db", replicas=1, image="postgres")
    await world.propose(c.ClaimAnonymousVolumes("node-1", task_id, "", ["/rows"]))
    (volume,) = (await admin.get("/volumes"))["volumes"]
    _, answer = await admin.send("PUT", "/apps/db", {"name": "db", "image": "redis"})
    (warning,) = [text for text in answer["warnings"] if "starts without its data at /rows" in text]
    assert f"mount {volume['name']}:/rows" in warning
    assert "neither its image nor its mounts" in warning
