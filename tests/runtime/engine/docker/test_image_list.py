"""Tests listing images while other programs remove some. The error is that of Docker 28.5 with the containerd store."""

from types import SimpleNamespace

import pytest

from runtime.engine.docker.images import EngineImages
from runtime.engine.docker_api import DockerError
from runtime.engine.errors import EngineError

REMOVED = DockerError(404, "NotFound: content digest sha256:0123: not found")
IMAGE = {"Id": "sha256:4567", "RepoTags": ["web:1"], "Created": 1, "Size": 1}


def make_images(*errors: DockerError) -> EngineImages:
    left = list(errors)

    async def list_containers(**_):
        return []

    async def list_images():
        if left:
            raise left.pop(0)
        return [IMAGE]

    return EngineImages(
        SimpleNamespace(containers=SimpleNamespace(list=list_containers), images=SimpleNamespace(list=list_images))
    )


async def test_a_concurrent_removal_does_not_fail_the_list(autojump_clock):
    assert [image.image_id for image in await make_images(REMOVED, REMOVED).list_all()] == [IMAGE["Id"]]


@pytest.mark.parametrize("errors", [[REMOVED] * 100, [DockerError(500, "disk error")]], ids=["lasting", "other"])
async def test_other_failures_are_reported(autojump_clock, errors):
    with pytest.raises(EngineError, match=errors[0].message):
        await make_images(*errors).list_all()
