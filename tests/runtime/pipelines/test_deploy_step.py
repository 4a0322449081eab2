"""Tests when the deploy step of a pipeline run starts."""

from types import SimpleNamespace
from typing import Any

import pytest
import trio

from consensus.commands import AnyCommand
from consensus.model.pipeline import Pipeline, PipelineSpec
from consensus.model.pipeline_run import BuiltImage, PipelineRun
from consensus.replica.watch import AppliedIndexWatch
from runtime.pipelines.deploy_step import deploy_image
from runtime.pipelines.deps import StepFailed
from runtime.pipelines.progress import AttemptProgress

_RUN = PipelineRun(id="run-1", pipeline="web", namespace="default", number=1, reason="push", created_at_s=0.0)


async def test_a_deploy_step_waits_for_other_deployments_of_the_app(autojump_clock: trio.abc.Clock) -> None:
    watch, lines, reports, rollouts = (
        AppliedIndexWatch(),
        list[str](),
        list[AnyCommand](),
        ["update", "update", "rollback", ""],
    )

    async def add(run_id: str, step: str, shown: list[str]) -> None:
        lines.extend(shown)

    async def report(command: AnyCommand) -> None:
        reports.append(command)
        if len(reports) == 1:
            rollouts[:] = ["another", ""]
            raise StepFailed("deployment 'another' of app 'web' goes on")
        if len(reports) == 3:
            raise StepFailed("the app was deleted")

    async def go_on() -> None:
        while True:
            await trio.sleep(1)
            del rollouts[: len(rollouts) > 1]
            watch.advance(watch.index + 1)

    tools: Any = SimpleNamespace(
        watch=watch, report=report, rollout=lambda _: rollouts[0], logs=SimpleNamespace(add=add)
    )
    pipeline = Pipeline(name="web", spec=PipelineSpec(repository_url="https://example.com/web"))
    image = BuiltImage(name="web:main", digest="sha256:1")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(go_on)
        await deploy_image(pipeline, _RUN, image, tools, AttemptProgress(_RUN, tools))
        with pytest.raises(StepFailed, match=r"^deploy: the app was deleted$"):
            await deploy_image(pipeline, _RUN, image, tools, AttemptProgress(_RUN, tools))
        nursery.cancel_scope.cancel()
    waits = [line.split()[2].strip(",") for line in lines if line.startswith("waiting")]
    assert (waits, len(reports)) == (["update", "rollback", "another"], 3)
