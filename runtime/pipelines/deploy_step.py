"""The last step of a pipeline run: deploying its image, or deploying its stack."""

from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Protocol

from consensus.commands import DeployPipelineRun
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import DEPLOY, BuiltImage, PipelineRun
from runtime.pipelines.deps import PipelineDeps, StepFailed
from runtime.pipelines.progress import AttemptProgress


class StackDeployer(Protocol):
    """Deploys stacks from git checkouts. Both methods raise StepFailed.

    Implemented by `hivemind.node.git.stack_deploys.GitStackDeployer`.
    """

    def check_owner_permissions(self, pipeline: Pipeline, run: PipelineRun) -> None: ...

    async def deploy(
        self,
        pipeline: Pipeline,
        run: PipelineRun,
        checkout: Path,
        commit_variables: Mapping[str, str],
        progress: AttemptProgress,
        is_superseded: Callable[[], Awaitable[bool]],
    ) -> None:
        """Deploy `checkout`. `is_superseded` returns whether the repository has a newer commit."""


async def deploy_image(
    pipeline: Pipeline, run: PipelineRun, image: BuiltImage, tools: PipelineDeps, progress: AttemptProgress
) -> None:
    """Start deploying the image as soon as no other rollout of the app is in progress. Raises StepFailed."""
    progress.step = DEPLOY
    command = DeployPipelineRun(run_id=run.id, attempt=run.attempt, image=image)
    while True:
        await _wait_for_rollout_end(pipeline, tools, progress)
        await progress.append_log_line(f"deploying {image.name}@{image.digest} as app {pipeline.app}")
        try:
            await tools.report(command)
        except StepFailed as refusal:
            if not tools.rollout(pipeline):
                raise StepFailed(f"{DEPLOY}: {refusal}") from refusal
        else:
            return


async def _wait_for_rollout_end(pipeline: Pipeline, tools: PipelineDeps, progress: AttemptProgress) -> None:
    index, shown = tools.watch.index, ""
    while rollout := tools.rollout(pipeline):
        if rollout != shown:
            shown = rollout
            await progress.append_log_line(f"waiting for {rollout}, which is changing the app")
        index = await tools.watch.wait_past_index(index)
