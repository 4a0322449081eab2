"""Execute one attempt of a pipeline run: clone, run commands, build and deploy.

The first step that fails ends the run.
"""

import shutil
import tarfile
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import trio

from consensus.model.image import pinned
from consensus.model.namespace import format_for_command
from consensus.model.node import ConditionKind
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import CLONE, IMAGE, BuiltImage, Commit, PipelineRun
from runtime.builds.dockerfile_parser import explain_forbidden_dockerfile, find_base_platforms, list_base_images
from runtime.container_access import GatewayError
from runtime.engine.docker.pipeline_workspaces import DockerWorkspaces
from runtime.engine.errors import EngineError
from runtime.engine.image_build import BuildEvent, BuildOptions, BuildRequest
from runtime.pipelines import caches, workspace_archives
from runtime.pipelines.checkout import CheckoutOptions, ExtraFailed
from runtime.pipelines.command_steps import CommandStepRunner
from runtime.pipelines.deploy_step import StackDeployer, deploy_image
from runtime.pipelines.deps import PipelineDeps, StepFailed, open_pipeline_repository
from runtime.pipelines.git_urls import CheckoutFailed
from runtime.pipelines.progress import AttemptProgress


class PipelineAttempt:
    """One attempt to execute `run`. `folder` is an empty working directory, which is deleted afterwards."""

    def __init__(
        self, pipeline: Pipeline, run: PipelineRun, tools: PipelineDeps, stacks: StackDeployer, folder: Path
    ) -> None:
        self._pipeline = pipeline
        self._spec = pipeline.spec
        self._run = run
        self._tools = tools
        self._stacks = stacks
        self._files = folder / "files.tar"
        self._folder = folder
        self._progress = AttemptProgress(run, tools)
        self._filled_disk = False

    async def __call__(self) -> None:
        """Run the pipeline's steps. Returns once the deployment has started, or the last step has succeeded.

        For a stack, the last step lasts until the stack deploy has finished. Raises StepFailed.
        """
        failure: StepFailed | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cancel_when_disk_is_full, nursery.cancel_scope)
            try:
                await self._run_steps()
            except StepFailed as error:
                failure = error
            nursery.cancel_scope.cancel()
        if self._filled_disk:
            await self._delete_cache_volumes()
            raise self._progress.make_step_failure(f"a disk of node {self._tools.node_id} is nearly full")
        if failure is not None:
            # Mask secrets, because the reason is stored in the cluster and sent to external servers.
            raise StepFailed(self._progress.mask_secrets(str(failure)), failure.failure)

    async def _cancel_when_disk_is_full(self, steps: trio.CancelScope) -> None:
        await self._tools.conditions.wait_until_set(ConditionKind.DISK_FULL)
        self._filled_disk = True
        steps.cancel()

    async def _delete_cache_volumes(self) -> None:
        """Delete the pipeline's cache, which may be the cause of the full disk."""
        own = caches.map_cache_volume_names(self._pipeline, self._tools.node_id)
        if own and self._tools.workspaces is not None:
            try:
                await self._tools.workspaces.caches.delete(self._tools.node_id, only=own.values())
            except EngineError as error:
                await self._progress.append_log_line(f"the cache was not emptied: {error}")

    async def _run_steps(self) -> None:
        try:
            if self._tools.workspaces is None:
                raise StepFailed(f"node {self._tools.node_id} has no Docker engine of its own")
            if self._spec.stack_config is not None:
                self._stacks.check_owner_permissions(self._pipeline, self._run)
            commit = await self._clone()
            if self._spec.command_steps:
                await self._run_command_steps(self._tools.workspaces, commit)
            await (self._image(commit) if self._spec.stack_config is None else self._deploy_stack(commit))
        except (EngineError, OSError, tarfile.TarError, workspace_archives.ContextInvalid, CheckoutFailed) as error:
            raise StepFailed(f"{self._progress.step}: {error}") from error

    async def _clone(self) -> Commit:
        spec, source, progress = self._spec, self._folder / "source", self._progress
        repository = open_pipeline_repository(self._pipeline, self._tools)
        known = self._run.commit
        if known is None and spec.trigger_config.tags:
            known = await repository.newest(spec, self._folder)
        elif known is None and self._run.reason == "push":
            # Reported before the checkout, so that the commit gets a status also if that fails.
            known = await repository.newest(spec, self._folder)
            await progress.begin(CLONE, commit=known)
        place = f"tag {known.tag}" if known is not None and known.tag else f"branch {spec.branch}"
        await progress.append_log_line(f"{spec.repository_url}, {place}")
        extras = CheckoutOptions(submodules=spec.build_config.submodules, lfs=spec.build_config.lfs)
        try:
            commit = await repository.check_out(spec.branch, known, source, progress.append_log_line, extras)
        except ExtraFailed as error:
            argument = format_for_command(self._pipeline.name, self._pipeline.namespace)
            way_out = f"`hivemind pipeline update {argument} --no-{error.extra}`"
            raise CheckoutFailed(f"{error}; to build without these files: {way_out}") from error
        await progress.append_log_line(f"{commit.hash} {commit.message}")
        if spec.stack_config is None or spec.command_steps:
            await trio.to_thread.run_sync(workspace_archives.pack_checkout, source, self._files)
        await progress.begin(CLONE, commit=commit)
        return commit

    async def _run_command_steps(self, workspaces: DockerWorkspaces, commit: Commit) -> None:
        """Run the command steps, and save the resulting workspace files."""
        env = {"CI": "true", **self._make_commit_variables(commit), **self._spec.build_config.build_args}
        commands = CommandStepRunner(self._pipeline, self._run, self._tools, self._progress, env)
        first, *others = self._spec.command_steps
        await self._progress.begin(first.name)
        image = await commands.ensure_step_image(first)
        name = workspace_archives.volume_name(self._tools.node_id, self._run.id, self._run.attempt)
        files = workspace_archives.read_chunks(self._files)
        async with workspaces.open_workspace(self._tools.node_id, name, image, files, workspace_archives.ROOT) as place:
            try:
                await commands.run(first, image, place)
                for step in others:
                    await self._progress.begin(step.name)
                    await commands.run(step, await commands.ensure_step_image(step), place)
            finally:
                await caches.empty_cache_if_too_large(self._pipeline, image, place, self._tools, self._progress)
            await _write_chunks_to_file(place.read(), self._files)

    def _make_commit_variables(self, commit: Commit) -> dict[str, str]:
        of_branch = "" if commit.tag else self._spec.branch
        return {"COMMIT": commit.hash, "BRANCH": of_branch, "TAG": commit.tag}

    async def _deploy_stack(self, commit: Commit) -> None:
        """Deploy the stack from the commit's files or, if there were command steps, from the resulting files."""
        checkout = self._folder / "source"
        if self._spec.command_steps:
            checkout = await trio.to_thread.run_sync(workspace_archives.unpack, self._files, self._folder / "result")
        # The .git directory differs between clones of one commit, so every run would rebuild the images and replace
        # their replicas.
        await trio.to_thread.run_sync(lambda: shutil.rmtree(checkout / ".git", ignore_errors=True))
        is_superseded = partial(self._has_newer_commit, commit)
        variables = {name: value for name, value in self._make_commit_variables(commit).items() if value}
        await self._stacks.deploy(self._pipeline, self._run, checkout, variables, self._progress, is_superseded)

    async def _has_newer_commit(self, commit: Commit) -> bool:
        """Return whether the repository now has a different commit to deploy. False if it cannot be read."""
        try:
            newest = await open_pipeline_repository(self._pipeline, self._tools).newest(self._spec, self._folder)
        except (CheckoutFailed, OSError) as error:
            await self._progress.append_log_line(
                f"this run continues, because the repository cannot be read now: {error}"
            )
            return False
        if newest.hash == commit.hash:
            await self._progress.append_log_line("this run continues, because the last push brings no new commit")
        return newest.hash != commit.hash

    async def _image(self, commit: Commit) -> None:
        """Build an image from the files, if they have a Dockerfile, and deploy it."""
        name, options = self._spec.build_config.dockerfile, self._spec.build_config
        context = await trio.to_thread.run_sync(
            workspace_archives.build_context, self._files, name, self._folder / "context.tar"
        )
        if context is None:
            if self._spec.deployment_config is not None:
                raise StepFailed(f"{IMAGE}: there is no {name} in the repository, so there is no image to deploy")
            return
        await self._progress.begin(IMAGE)
        image = self._pipeline.make_image_name(commit)
        args: dict[str, str | None] = {**self._make_commit_variables(commit), **options.build_args}
        confined = self._pipeline.author_rights == "namespaces"
        if confined and (obstacle := explain_forbidden_dockerfile(context.dockerfile, args)):
            raise StepFailed(f"{IMAGE}: {name}: {obstacle}")
        request = BuildRequest(
            confined=confined,
            namespace=self._pipeline.namespace,
            images=[image],
            options=BuildOptions(dockerfile=context.name, args=args),
            bases=list_base_images(context.dockerfile, args),
            base_platforms=find_base_platforms(context.dockerfile, args),
        )
        digest = await self._build_image(request, context.path)
        if self._spec.deployment_config is None:
            return
        architectures = self._tools.architectures(self._pipeline.namespace, image)
        built = BuiltImage(name=image, digest=digest, architectures=architectures)
        await self._scan_image(built)
        await deploy_image(self._pipeline, self._run, built, self._tools, self._progress)

    async def _scan_image(self, image: BuiltImage) -> None:
        """Scan the image for vulnerabilities if required.

        Security policies use the result when the image is deployed.
        """
        if not self._tools.needs_scan(self._pipeline.namespace):
            return
        await self._progress.append_log_line(f"scanning {image.name} for vulnerabilities")
        try:
            await self._tools.scan(pinned(image.name, image.digest), self._pipeline.namespace)
        except GatewayError as error:
            await self._progress.append_log_line(f"{image.name} was not scanned: {error}")

    async def _build_image(self, request: BuildRequest, context: Path) -> str:
        """Build the image and return its digest."""
        end = BuildEvent()

        async def emit(event: BuildEvent) -> None:
            nonlocal end
            if event.ended:
                end = event
            elif event.log:
                await self._progress.append_log_line(event.log)

        await self._tools.builder.build(request, workspace_archives.read_chunks(context), emit)
        if end.error:
            raise StepFailed(f"{IMAGE}: {end.error}")
        return end.digest


async def _write_chunks_to_file(pieces: AsyncIterator[bytes], path: Path) -> None:
    async with await trio.open_file(path, "wb") as file:
        async for piece in pieces:
            await file.write(piece)
