"""Manage the cache volumes that persist between a pipeline's runs: name them, limit their size and delete them."""

import hashlib
import shlex
from collections.abc import Sequence
from typing import Any

import structlog
import trio

from consensus.model.pipeline import Pipeline
from consensus.model.sizes_and_durations import memory_bytes
from consensus.replica.state_machine import StateMachine
from runtime.backoff import Backoff
from runtime.engine.docker.build_step_cgroups import StepLimits
from runtime.engine.docker.pipeline_caches import PipelineCacheVolumes
from runtime.engine.docker.pipeline_workspaces import DockerWorkspace
from runtime.engine.errors import EngineError
from runtime.pipelines.deps import PipelineDeps
from runtime.pipelines.progress import AttemptProgress

log = structlog.get_logger()

_MEASURE_S = 300.0


def map_cache_volume_names(pipeline: Pipeline, node_id: str) -> dict[str, str]:
    """Return the names of the pipeline's cache volumes, by path. A recreated pipeline gets different names."""
    names = {}
    for path in pipeline.spec.cache_config.paths:
        what = f"{pipeline.name} {pipeline.created_at_s} {path}"
        names[path] = f"hivemind-{node_id}-cache-{hashlib.sha256(what.encode()).hexdigest()[:16]}"
    return names


async def empty_cache_if_too_large(
    pipeline: Pipeline, image: str, place: DockerWorkspace, tools: PipelineDeps, progress: AttemptProgress
) -> None:
    """Empty the pipeline's cache if it is too large or cannot be measured. `image` must provide ``du``."""
    own = map_cache_volume_names(pipeline, tools.node_id)
    if not own or tools.workspaces is None:
        return
    caches, most = tools.workspaces.caches, memory_bytes(pipeline.spec.cache_config.size)
    try:
        size, problem = await _measure_cache_size(
            list(own), caches.mounts(tools.node_id, own), image, place, tools.limits(pipeline.namespace)
        )
        if problem or size > most:
            await progress.append_log_line(
                f"the cache is emptied: {problem or f'{size:,} bytes are more than {most:,}'}"
            )
            await caches.delete(tools.node_id, only=own.values())
    except EngineError as error:
        await progress.append_log_line(f"the cache was not measured: {error}")


async def _measure_cache_size(
    paths: list[str], mounts: list[dict[str, Any]], image: str, place: DockerWorkspace, limits: StepLimits
) -> tuple[int, str]:
    """Measure the directories with ``du``. Returns their size in bytes and "", or 0 and an error message."""
    output: list[str] = []

    async def note(lines: Sequence[str]) -> None:
        output.extend(lines)

    with trio.move_on_after(_MEASURE_S):
        command = f"du -sk {shlex.join(paths)}"
        code = await place.run(command, image=image, env={}, mounts=mounts, limits=limits, show=note)
        if code:
            return 0, f"du exited with code {code}: {' '.join(output)[:200]}"
        return sum(int(line.split()[0]) * 1024 for line in output if line.strip()), ""
    return 0, f"du was not finished within {_MEASURE_S:g} s"


class CacheCleaner:
    """Deletes the cache volumes of deleted pipelines, and of cache paths that a pipeline no longer declares."""

    def __init__(self, fsm: StateMachine, node_id: str, caches: PipelineCacheVolumes) -> None:
        self._fsm = fsm
        self._node_id = node_id
        self._caches = caches

    async def run(self) -> None:
        while True:
            pipelines = self._fsm.state.pipelines
            await self._delete_obsolete()
            await self._fsm.wait_for_change(pipelines=pipelines)

    async def _delete_obsolete(self) -> None:
        """Delete obsolete caches, retrying until it works.

        A deleted pipeline's last container may take a moment to exit.
        """
        backoff = Backoff(first_s=1.0, last_s=60.0)
        while True:
            wanted = {
                name
                for pipeline in self._fsm.state.pipelines.values()
                for name in map_cache_volume_names(pipeline, self._node_id).values()
            }
            try:
                return await self._caches.delete(self._node_id, but=wanted)
            except EngineError as error:
                log.info("pipeline_cache_not_deleted", reason=str(error))
                await trio.sleep(backoff.next_delay_s())
