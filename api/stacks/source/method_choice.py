"""Chooses how a stack is deployed from git: as compose, Helm, Kubernetes or a Dockerfile build.

A push keeps the stack's stored method. Only an explicit decision by a user changes it.
"""

import os
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from api.formats.detection.formats import Format, detect_format, find_format_marker_file, is_deployable_as
from api.formats.detection.project_folder import DetectionError, open_checkout_folder
from api.stacks.source.deploy_method_history import DeployMethodHistory
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import PipelineRun
from consensus.model.pipeline_stack import IgnoredFile, PipelineStack
from consensus.model.stack_deploy import DeploySource
from consensus.model.stack_rendering import BuildMethod


class MethodChoice(Struct, frozen=True):
    """The method by which a pipeline run deploys its checkout.

    Attributes:
        config: the stack configuration to use. Its `format` is `auto` only if the run may detect the format.
        ignored: a file that would select a different method if this were a new stack.
        warning: a message for the run's log, or "".
    """

    config: PipelineStack
    ignored: IgnoredFile | None = None
    warning: str = ""


class MethodChanged(Exception):
    """The checkout lacks the files for the stack's current method, but has the files for a different method."""


def choose_deploy_method(
    pipeline: Pipeline,
    run: PipelineRun,
    root: Path,
    stored: DeployMethodHistory,
    *,
    names_compose_file: bool,
    has_build_method: bool = False,
) -> MethodChoice:
    """Choose how `run` deploys the checkout `root`. Blocks. Raises MethodChanged and SecretUnavailable.

    Args:
        stored: the methods that the stack was deployed with; for a preview, those of the stack that it previews.
        names_compose_file: whether the stack has the variable COMPOSE_FILE.
        has_build_method: whether the build settings specify a method. If so, the folder is built as a Dockerfile
            application, as if `--type` had been given.
    """
    config = pipeline.spec.stack_config
    assert config is not None
    if run.reason == "rollback" and run.commit is not None and not _has_configured_paths(root, config):
        config = _restore_location(config, stored.find_source(run.commit.hash))
    if is_set := has_build_method and config.format in ("auto", "dockerfile") and not config.files:
        config = replace(config, format="dockerfile")
    method: BuildMethod = stored.find_current() if config.format == "auto" else config.format
    is_rollback = run.reason == "rollback" and run.commit is not None
    if is_rollback and run.commit is not None and (earlier := stored.find_for_commit(run.commit.hash)):
        # The configured files and profiles belong to the current method, not the earlier one.
        config = config if earlier == method else replace(config, files=[], profiles=[], format="auto")
        method = earlier
    if not method or (config.format != "auto" and (config.files or is_set)):
        return MethodChoice(config)
    kept = MethodChoice(replace(config, format=method))
    try:
        folder, files = (
            open_checkout_folder(root, config.path),
            [root / config.to_repository_path(name) for name in config.files],
        )
        detected = detect_format(folder, files)
        fits = is_deployable_as(folder, method, files) or (method == "compose" and names_compose_file and not files)
        if detected == method or not is_deployable_as(folder, detected, files):
            return kept
        name = find_format_marker_file(folder, detected, files)
    except DetectionError, OSError:
        # The deploy reads the same files, and reports the error with its field.
        return kept
    stack = pipeline.namespace if pipeline.preview_of is None else pipeline.preview_of.stack
    command = f"`hivemind stack deploy {stack} --type {detected}`"
    if fits:
        # Projects that use other methods often have a Dockerfile too. A user who chose the type needs no reminder.
        if detected == "dockerfile" or config.format != "auto" or is_rollback:
            return kept
        ignored = IgnoredFile(name=name, format=detected)
        return replace(kept, ignored=ignored, warning=ignored.describe(stack))
    change = f"the stack is built as {method}, but this commit has the files for {detected} instead"
    if is_rollback or (
        config.format == "auto" and (pipeline.preview_of or _has_newly_configured_files(pipeline, method))
    ):
        advice = "" if pipeline.preview_of is None else f"; after the merge, confirm that with {command}"
        return MethodChoice(replace(config, format=detected), warning=f"{change}, so it is built as {detected}{advice}")
    raise MethodChanged(f"{change}, which would replace its services: bring the files back, or confirm with {command}")


def _has_configured_paths(root: Path, config: PipelineStack) -> bool:
    return all(os.path.lexists(root / config.to_repository_path(name)) for name in (".", *config.files))


def _restore_location(config: PipelineStack, source: DeploySource | None) -> PipelineStack:
    """Return `config` with the folder and the files that an earlier deploy used, if they are known."""
    if source is None or source.path is None:
        return config
    return replace(config, path=source.path, files=list(source.files))


def _has_newly_configured_files(pipeline: Pipeline, method: Format) -> bool:
    """Return whether a user has configured the files to deploy since the last deploy.

    Doing so selects the deploy method, just as `--type` does.
    """
    assert pipeline.spec.stack_config is not None
    is_edited = pipeline.deployed is None or pipeline.last_update.is_after(pipeline.deployed.moment)
    return bool(pipeline.spec.stack_config.files) and (is_edited or method == "dockerfile")
