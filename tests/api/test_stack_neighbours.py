"""Tests a deploy's warnings about objects outside its stack: jobs with its images, and volumes with its names."""

import pytest

from tests.api.test_routes_stacks import put_stack

OLD, NEW, OLDER = (f"shop/app:1@sha256:{digit * 64}" for digit in "123")


def make_project(image):
    return {"services": {"web": {"image": image}}}


@pytest.mark.parametrize(
    ("job", "is_named"),
    [
        ({"image": OLD}, True),
        ({"image": OLDER}, True),
        ({"image": OLD, "schedule": None, "suspended": True}, True),
        ({"image": "tool", "sidecars": [{"name": "side", "image": OLD}]}, True),
        ({"image": OLD, "namespace": "default"}, True),
        ({"image": OLDER, "namespace": "default"}, False),
        ({"image": NEW}, False),
        ({"image": "shop/app:1", "resolve_image": False}, False),
        ({"image": "shop/other:1"}, False),
        ({"image": OLD, "namespace": "blog", "labels": {"hivemind.stack": "blog"}}, False),
    ],
)
async def test_a_deploy_reports_separate_jobs_that_keep_the_old_image(admin, job, is_named):
    await put_stack(admin, make_project(OLD))
    status, answer = await admin.send(
        "POST", "/jobs", {"name": "bill", "namespace": "shop", "schedule": "@daily", **job}
    )
    assert status == 201, answer
    for image, options, expected in (
        (OLD, {}, False),
        (NEW, {"dry_run": True}, is_named),
        (NEW, {"atomic": True}, is_named),
    ):
        status, answer = await put_stack(admin, make_project(image), **options)
        assert status == 200, answer
        assert any("bill: still uses the replaced image" in each for each in answer["warnings"]) is expected


@pytest.mark.parametrize(
    ("volume", "is_named"),
    [
        ({"name": "media"}, True),
        ({"name": "media", "external": True}, True),
        ({}, False),
        ({"name": "media", "driver_opts": {"type": "none", "o": "bind", "device": "/srv/media"}}, False),
    ],
)
async def test_a_volume_with_the_name_of_another_stacks_is_not_shared(admin, volume, is_named):
    async def deploy(stack, volume):
        service = {"image": "web", "volumes": [{"source": "media", "target": "/media"}]}
        body = {"compose": {"services": {"web": service}, "volumes": {"media": volume}}}
        status, answer = await admin.send("PUT", f"/stacks/{stack}", body)
        assert status == 200, answer
        return any("volumes.media: is not shared with stack player" in each for each in answer["warnings"])

    assert not await deploy("player", {"name": "media"})
    if volume.get("external"):
        await admin.send("POST", "/volumes/create", {"name": "media", "namespace": "loader"})
    assert await deploy("loader", volume) is is_named
