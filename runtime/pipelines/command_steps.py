"""Run a pipeline's command steps, each in its own container, in a shared workspace directory."""

from functools import partial

import trio

from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import CaseCounts, PipelineRun
from consensus.model.pipeline_step import PipelineStep
from consensus.model.sizes_and_durations import duration_s
from runtime.engine.docker.build_step_cgroups import describe_exit_code
from runtime.engine.docker.pipeline_caches import PipelineCacheVolumes
from runtime.engine.docker.pipeline_workspaces import DockerWorkspace
from runtime.engine.errors import PathNotFound
from runtime.images.image_pulls import ImageRequest
from runtime.pipelines import caches, junit, step_secrets, workspace_archives
from runtime.pipelines.deps import PipelineDeps, StepFailed
from runtime.pipelines.progress import AttemptProgress


class CommandStepRunner:
    """Runs the command steps of one attempt of a pipeline run. `env` applies to all steps."""

    def __init__(
        self, pipeline: Pipeline, run: PipelineRun, tools: PipelineDeps, progress: AttemptProgress, env: dict[str, str]
    ) -> None:
        self._pipeline = pipeline
        self._run = run
        self._tools = tools
        self._progress = progress
        self._env = env
        self._caches = PipelineCacheVolumes.mounts(
            tools.node_id, caches.map_cache_volume_names(pipeline, tools.node_id)
        )
        self._counts: list[CaseCounts] = []

    async def ensure_step_image(self, step: PipelineStep) -> str:
        """Pull the image of the step, if necessary, and return its id. Raises EngineError."""
        name = step.image or self._pipeline.spec.build_config.docker_image
        await self._progress.append_log_line(f"image {name}")
        request = ImageRequest(name, self._pipeline.namespace)
        return (await self._tools.pulls.ensure(request, lambda _: None)).image_id

    async def run(self, step: PipelineStep, image: str, place: DockerWorkspace) -> None:
        """Run a step's command in the workspace `place`.

        Raises StepFailed if the command or a test fails. Also raises EngineError and OSError.
        """
        value_of = partial(self._tools.secret, self._pipeline.namespace)
        folder = f"{self._run.id}-{self._run.attempt}"
        async with step_secrets.open_secrets(step.secrets, value_of, self._tools.memory, folder) as secrets:
            self._progress.add_secrets_to_mask(secrets.values)
            env, timeout_s = {**self._env, **step.env, **secrets.env}, duration_s(step.timeout)
            code = None
            with trio.move_on_after(timeout_s):
                code = await place.run(
                    step.command,
                    image=image,
                    env=env,
                    mounts=[*self._caches, *secrets.mounts],
                    limits=self._tools.limits(self._pipeline.namespace),
                    show=self._progress.append_log,
                )
        if code is None:
            raise self._progress.make_step_failure(f"not finished within {timeout_s:g} s")
        if step.reports_path:
            await self._evaluate_test_results(await self._read_junit_reports(place, step.reports_path))
        if code:
            raise self._progress.make_step_failure(describe_exit_code(code))

    async def _evaluate_test_results(self, counts: CaseCounts | None) -> None:
        if counts is None:
            return
        self._counts.append(counts)
        await self._progress.report_tests(junit.sum_counts(self._counts))
        if counts.failed:
            cases = "".join(f"\n  {name}" for name in counts.failures)
            total = counts.failed + counts.passed + counts.skipped
            raise StepFailed(f"{self._progress.step}: {counts.failed} of {total} tests failed{cases}")

    async def _read_junit_reports(self, place: DockerWorkspace, path: str) -> CaseCounts | None:
        """Read the JUnit reports at `path` and return their total counts, or None if there are none."""
        archive = bytearray()
        try:
            async for piece in place.read(path):
                archive += piece
                if len(archive) > workspace_archives.MAX_REPORT_BYTES:
                    await self._progress.append_log_line(f"{path} was not read: it is larger than 64 MiB")
                    return None
        except PathNotFound:
            await self._progress.append_log_line(f"there are no reports at {path}")
            return None
        hide = self._progress.mask_secrets
        counts, problems = await trio.to_thread.run_sync(workspace_archives.read_junit_reports, bytes(archive), hide)
        await self._progress.append_log(problems)
        if not counts:
            await self._progress.append_log_line(f"there are no reports at {path}")
            return None
        return junit.sum_counts(counts)
