"""Chooses the build method of a pipeline run. A push keeps the stored one; only a user's decision changes it."""

from __future__ import annotations

from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from api.formats.detection.folder import DetectionError, open_checkout
from api.formats.detection.formats import Format, detect_format, find_entry_file, has_format
from api.formats.detection.stored_method import StoredMethods
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import PipelineRun
from consensus.model.pipeline_stack import IgnoredFile, PipelineStack
from consensus.model.stack_rendering import BuildMethod


class MethodChoice(Struct, frozen=True):
    """How a run deploys its checkout.

    Attributes:
        config: its `format` is `auto` only if the run is free to detect it.
        ignored: the file that would choose another method for a new stack.
        warning: for the log of the run; "" if there is none.
    """

    config: PipelineStack
    ignored: IgnoredFile | None = None
    warning: str = ""


class MethodChanged(Exception):
    """The checkout lacks the files of the stack's method, and has those of another."""


def choose_method(
    pipeline: Pipeline,
    run: PipelineRun,
    root: Path,
    stored: StoredMethods,
    *,
    names_compose_file: bool,
    has_build_method: bool = False,
) -> MethodChoice:
    """Return how `run` deploys the checkout `root`. This blocks. Raises MethodChanged and SecretUnavailable.

    Args:
        stored: the methods of the stack; for a preview, those of its original.
        names_compose_file: whether the stack has the variable COMPOSE_FILE.
        has_build_method: whether its build settings name a method, which chooses the application as `--type` does.
    """
    config = pipeline.spec.stack_config
    assert config is not None
    if is_set := has_build_method and config.format in ("auto", "dockerfile") and not config.files:
        config = replace(config, format="dockerfile")
    method: BuildMethod = stored.find_current() if config.format == "auto" else config.format
    is_rollback = run.reason == "rollback" and run.commit is not None
    if is_rollback and run.commit is not None and (earlier := stored.find_for_commit(run.commit.hash)):
        # The configured files and profiles are those of today's method.
        config = config if earlier == method else replace(config, files=[], profiles=[], format="auto")
        method = earlier
    if not method or (config.format != "auto" and (config.files or is_set)):
        return MethodChoice(config)
    kept = MethodChoice(replace(config, format=method))
    try:
        folder, files = open_checkout(root, config.path), [root / config.locate(name) for name in config.files]
        detected = detect_format(folder, files)
        fits = has_format(folder, method, files) or (method == "compose" and names_compose_file and not files)
        if detected == method or not has_format(folder, detected, files):
            return kept
        name = find_entry_file(folder, detected, files)
    except (DetectionError, OSError):
        # The deploy reads the same files, and reports the error with its field.
        return kept
    stack = pipeline.namespace if pipeline.preview_of is None else pipeline.preview_of.stack
    command = f"`hivemind stack deploy {stack} --type {detected}`"
    if fits:
        # Other methods often have a Dockerfile, too. A user who has chosen the type needs no reminder.
        if detected == "dockerfile" or config.format != "auto" or is_rollback:
            return kept
        ignored = IgnoredFile(name=name, format=detected)
        return replace(kept, ignored=ignored, warning=ignored.describe(stack))
    change = f"the stack is built as {method}, but this commit has the files for {detected} instead"
    if is_rollback or (config.format == "auto" and (pipeline.preview_of or _names_new_files(pipeline, method))):
        advice = "" if pipeline.preview_of is None else f"; after the merge, confirm that with {command}"
        return MethodChoice(replace(config, format=detected), warning=f"{change}, so it is built as {detected}{advice}")
    raise MethodChanged(f"{change}, which would replace its services: bring the files back, or confirm with {command}")


def _names_new_files(pipeline: Pipeline, method: Format) -> bool:
    """Return whether a user has named the files since the last deploy, which decides the method as `--type` does."""
    assert pipeline.spec.stack_config is not None
    is_edited = pipeline.deployed is None or pipeline.deployed.at_s < pipeline.updated_at_s
    return bool(pipeline.spec.stack_config.files) and (is_edited or method == "dockerfile")
