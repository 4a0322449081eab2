"""Tests that the stop signal of a container is that of its image.

PostgreSQL's image sets SIGINT: on SIGTERM, the server would wait for its clients until it is killed.
"""

import random
from types import ModuleType

import pytest

from consensus.model.app_spec import AppSpec
from consensus.model.task import Task
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.tasks.container_spec import ReplicaSettings, container_spec

pytestmark = pytest.mark.docker

SAY_WHICH = "trap 'exit 2' INT; trap 'exit 10' USR1; trap 'exit 15' TERM; echo ready; while :; do sleep 0.05; done"


@pytest.mark.parametrize(
    ("of_image", "of_spec", "expected"), [("SIGINT", None, 2), ("SIGINT", "SIGUSR1", 10), ("", None, 15)]
)
async def test_the_stop_signal_comes_from_the_spec_or_else_the_image(
    docker_host: str, images: ModuleType, of_image: str, of_spec: str | None, expected: int
) -> None:
    mark = f"stopping-{random.randrange(10**9)}"
    async with Docker(docker_host) as docker:
        async with docker.images.import_image(images.busybox_archive(f"{mark}:1", stop_signal=of_image)) as documents:
            async for _ in documents:
                continue
        engine = DockerEngine(docker)
        task = Task(id=mark, app=mark, slot=1, revision=1, generation=1, created_at_s=1.0)
        spec = AppSpec(name=mark, image=f"{mark}:1", command=["sh", "-c", SAY_WHICH], stop_signal=of_spec)
        made = container_spec(ReplicaSettings(task=task, spec=spec, cluster_id=mark, node_id="n1"), spec)
        engine_id = await engine.create(made)
        try:
            await engine.start(engine_id)
            async with engine.logs(engine_id, follow=True) as lines:
                assert (await anext(lines))[0].text == b"ready"
            await engine.stop(engine_id, grace_s=30)
            assert (await engine.inspect(engine_id)).exit_code == expected
        finally:
            await engine.remove(engine_id, force=True)
            await docker.images.delete(f"{mark}:1")
