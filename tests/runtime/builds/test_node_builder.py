"""Tests the memory, time and disk limits of builds, on a real engine."""

import io
import secrets
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import psutil
import pytest
import trio

from consensus.model.node import ConditionKind
from runtime.builds.node_builder import NodeBuilder
from runtime.engine.docker.build_step_cgroups import OOM_SCORE, StepLimits
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.image_build import BuildEvent, BuildRequest
from runtime.engine.registry_login import NoLogins
from runtime.images.temporary_image_tags import TemporaryImageTags
from runtime.node.conditions import NodeConditions
from runtime.registry.blob_store import BlobStore
from tests.support.images import BUSYBOX_IMAGE

pytestmark = pytest.mark.docker

_KEEPER: Any = SimpleNamespace(must_ask=lambda *_: False, on_build_finished=lambda: None)
_PULLS: Any = SimpleNamespace(lent_names=TemporaryImageTags())
_LIMITS = StepLimits(cpu_cores=0.5, memory_bytes=64 * 1024**2)


def _make_content(folder: Path) -> Any:
    return SimpleNamespace(blobs=BlobStore(folder, lambda: 0.0))


async def _context(dockerfile: str) -> AsyncIterator[bytes]:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        entry = tarfile.TarInfo("Dockerfile")
        entry.size = len(dockerfile)
        tar.addfile(entry, io.BytesIO(dockerfile.encode()))
    yield archive.getvalue()


_LIMITED = f"until grep -qx {OOM_SCORE} /proc/self/oom_score_adj; do sleep 0.05; done"
_GROWS = (
    "killed=0; while [ $killed = 0 ]; do dd if=/dev/zero of=/dev/null bs=128M count=1; killed=$?; done; exit $killed"
)
"""The limit of memory follows a moment after the score."""
_HOLDS = "head -c 40m /dev/zero > /dev/shm/held; sleep 600"


@pytest.mark.parametrize(
    "steps",
    [
        f"FROM {BUSYBOX_IMAGE}\nRUN {_LIMITED}; {_GROWS}\n",
        f"FROM {BUSYBOX_IMAGE} AS a\nRUN {_HOLDS}; touch /a\nFROM {BUSYBOX_IMAGE}\nRUN {_HOLDS}\nCOPY --from=a /a /\n",
    ],
    ids=["alone", "together"],
)
async def test_steps_that_exceed_the_memory_limit_are_killed(docker_host: str, steps: str, tmp_path: Path) -> None:
    events: list[BuildEvent] = []

    async def emit(event: BuildEvent) -> None:
        events.append(event)

    door = SimpleNamespace(address="127.0.0.1:1", problem="")
    async with Docker(docker_host) as docker:
        parts: Any = (
            DockerEngine(docker).builds,
            door,
            _make_content(tmp_path),
            _KEEPER,
            _PULLS,
            NoLogins(),
            NodeConditions(),
        )
        builder = NodeBuilder("n1", *parts, lambda _: _LIMITS, most_s=200.0)
        await builder.build(BuildRequest(namespace="default", images=["large:1"]), _context(steps), emit)
    assert "exit code 137: it was killed" in events[-1].error, events
    assert not any("no CPU and memory limits" in event.log for event in events)


async def test_builds_that_hang_or_fill_a_disk_are_killed(docker_host: str, tmp_path: Path) -> None:
    conditions, door = NodeConditions(), SimpleNamespace(address="127.0.0.1:1", problem="")
    seconds = str(1000 + secrets.randbelow(1_000_000))
    async with Docker(docker_host) as docker:
        parts = (DockerEngine(docker).builds, door, _make_content(tmp_path), _KEEPER, _PULLS, NoLogins(), conditions)
        events: list[BuildEvent] = []

        async def emit(event: BuildEvent) -> None:
            events.append(event)
            if f"SLEEPS {seconds}" in event.log and fills:
                conditions.set(ConditionKind.DISK_FULL, "full")

        async def build(**limits: float) -> str:
            builder = NodeBuilder("n1", *parts, lambda _: _LIMITS, **limits)
            request = BuildRequest(namespace="default", images=["hangs:1"])
            steps = f"FROM {BUSYBOX_IMAGE}\nRUN echo SLEEPS $(echo {seconds}); exec sleep {seconds}\n"
            await builder.build(request, _context(steps), emit)
            return events[-1].error

        fills = False
        assert await build(most_s=3.0) == "not finished within 3 s"
        fills = True
        with trio.fail_after(200):
            assert await build() == "a disk of node n1 is nearly full"
            while any(process.info["cmdline"] == ["sleep", seconds] for process in psutil.process_iter(["cmdline"])):  # noqa: ASYNC110
                await trio.sleep(0.1)
