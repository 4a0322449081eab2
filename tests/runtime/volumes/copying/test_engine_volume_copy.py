"""Tests copying between volumes of a real Docker engine, including those created for an image's `VOLUME`."""

import os
from typing import Any

import pytest

from runtime import labels
from runtime.engine.base import ContainerSpec, Mount
from runtime.volumes.copying.engine_volume_copy import copy_via_helper_containers, copy_volume
from tests.runtime.local_cluster import NODE
from tests.runtime.place import Place
from tests.support.engine_api import EngineApi
from tests.support.images import busybox_layer, image_archive, image_config

pytestmark = [pytest.mark.docker, pytest.mark.parametrize("place", ["docker"], indirect=True)]

IMAGE = "with-volume:local"
FILL = "cd /data; mkdir -m 700 base; echo row > base/1; ln base/1 2; ln -s base/1 3; chown -R 999:998 .; chmod 750 ."
LIST = "cd /data; find . | sort | xargs stat -c '%n %F %a %u:%g %h'; cat 3"


@pytest.mark.parametrize("copy", [copy_volume, copy_via_helper_containers])
async def test_the_data_of_an_image_declared_volume_is_copied_completely(copy: Any, place: Place) -> None:
    layer, engine, own = busybox_layer(), place.engine, labels.make_node_ownership_labels(place.cluster_id, NODE)
    config = image_config(layer, {"Cmd": ["/bin/sleep", "1000"], "Env": ["PATH=/bin"], "Volumes": {"data/": {}}})
    EngineApi(os.environ["HIVEMIND_TEST_DOCKER_HOST"]).load_image(image_archive(IMAGE, layer, config))
    assert (await engine.ensure_image(IMAGE)).volumes == ("/data",)

    async def run(name: str, mount: Mount, script: str) -> tuple[dict[str, str], str]:
        spec = ContainerSpec(
            name=f"{place.cluster_id}-{name}", image=IMAGE, labels=own, mounts=(mount,), network="none"
        )
        engine_id = await engine.create(spec)
        await engine.start(engine_id)
        done = await engine.exec(engine_id, ["/bin/sh", "-ec", script], timeout_s=60)
        assert done.exit_code == 0, done.output
        await engine.stop(engine_id, grace_s=0)
        return dict((await engine.inspect(engine_id)).image_volumes), done.output.decode()

    # A directory in memory is an unnamed volume of the engine, too.
    found, before = await run("old", Mount(kind="tmpfs", source="", target="/run"), f"{FILL}; {LIST}")
    assert found.keys() == {"/data"}
    (source,) = (volume for volume in await engine.list_volumes({}) if volume.name == found["/data"])
    target = await engine.create_volume(f"{place.cluster_id}-data", labels=own)
    await copy(engine, source, target, own)
    await copy(engine, source, target, own)
    assert await run("new", Mount(kind="volume", source=target.name, target="/data"), LIST) == ({}, before)
    assert len(await engine.list(own)) == 2
