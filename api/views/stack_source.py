"""The git repository that a stack follows."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct

from api.views.build_changes import BuildChange
from api.views.owner import name_owner
from api.views.pipeline_run import message_of
from consensus.apply.pipeline_run import runs_of
from consensus.encoding.timestamp import format_utc
from consensus.model.namespace import Name
from consensus.model.pipeline import FIRST_POLL_INTERVAL, PipelineBuild, PipelineSpec
from consensus.model.pipeline_run import PipelineRun, PipelineRunStatus
from consensus.model.pipeline_stack import IgnoredFile, PipelineStack, StackFormat
from consensus.model.quantity import Duration
from consensus.queries.git_stacks import find_stack_pipeline
from consensus.queries.stack_drift import Drift, list_drift
from consensus.store.state import State


class RepositoryInspectionBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The repository to read. The fields mean the same as for a stack's source.

    Attributes:
        branch: by default, the repository's default branch.
        build: changes to the stack's build settings, to see their effect.
    """

    repository_url: Annotated[str, Meta(min_length=1, max_length=2048)]
    repository_secret: Name | None = None
    host_key: Annotated[str, Meta(max_length=8192)] = ""
    branch: Annotated[str, Meta(max_length=255)] = ""
    path: Annotated[str, Meta(max_length=1024)] = ""
    format: StackFormat = "auto"
    build: BuildChange = BuildChange()

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the errors that the types cannot catch, as pairs of field path and message."""
        spec = PipelineSpec(
            repository_url=self.repository_url,
            repository_secret=self.repository_secret,
            branch=self.branch or "main",
            build_config=PipelineBuild(host_key=self.host_key),
            stack_config=PipelineStack(path=self.path),
        )
        return ((field.rpartition(".")[2], text) for field, text in spec.problems())


class StackSourceBody(PipelineSpec, frozen=True, kw_only=True):
    """The repository that a stack is to follow: the settings of its pipeline.

    Attributes:
        repository_url: of a git repository, such as ``https://github.com/user/repo``.
        branch: by default `main`, or the repository's default branch if it has no `main`.
        repository_secret: the name of a secret in the stack's namespace with the login for the repository.
        poll_interval: how often to look for a new commit or tag, such as ``1m``; by default every 5 minutes if the
            stack has a webhook, and else never.
        trigger_config: what begins a run; by default all pushes to the branch that change the stack's folder.
        steps: commands in containers, such as tests, which must succeed before the deploy.
        status_config: the git server shows the result beside each commit; by default it does not.
        stack_config: the folder, the files and their variables; by default the usual files in the repository's root.
    """

    stack_config: PipelineStack = PipelineStack()


class StackRun(Struct, frozen=True, kw_only=True):
    """A run of a stack's pipeline, in short.

    Attributes:
        status: pending, running, success, failed or canceled.
        commit_hash: null until the repository has been read.
        message: why the run failed, or what it waits for.
        deployed_by: the deploy that has made its commit run after the run had failed, such as a change of settings.
    """

    id: str
    number: int
    status: str
    commit_hash: str | None
    message: str
    deployed_by: int | None = None


class StackSource(Struct, frozen=True, kw_only=True):
    """The repository that a stack follows. The pipeline of the stack's name has all settings, and the runs.

    Attributes:
        path: the folder in the repository; empty for its root.
        owner: the user whose permissions the deploys have; null if that user was deleted.
        commit_hash, commit_message, deployed_at: of the version that runs; null if it is not known to be from git.
        rolled_back: whether a rollback or restore has returned to that commit, which then stays until the next push.
        drifted: whether the stack differs from the result of that deploy; null before it, and during a run.
        drift: the objects that differ.
        last_run: the newest run; null before the first one.
        seen_at: when a poll or a deploy has last read the repository, to some minutes; null if none has.
        poll_error: why the latest polls have failed; null if they have not.
        ignored_file: what the last run has found for another build method than the stack's; null if nothing.
    """

    repository_url: str
    branch: str
    path: str
    owner: str | None
    has_webhook: bool
    poll_interval: Duration | None
    commit_hash: str | None
    commit_message: str | None
    deployed_at: str | None
    rolled_back: bool
    drifted: bool | None
    drift: list[Drift]
    last_run: StackRun | None
    seen_at: str | None = None
    poll_error: str | None = None
    ignored_file: IgnoredFile | None = None


def _describe_run(state: State, run: PipelineRun) -> StackRun:
    commit_hash = None if run.commit is None else run.commit.hash or None
    message = message_of(state, run)
    return StackRun(
        id=run.id,
        number=run.number,
        status=run.status.value,
        commit_hash=commit_hash,
        message=message,
        deployed_by=run.deployed_by or None,
    )


def describe_source(state: State, stack: str) -> StackSource | None:
    """Return None if the stack follows no repository."""
    pipeline = find_stack_pipeline(state, stack)
    if pipeline is None or pipeline.spec.stack_config is None:
        return None
    runs, deployed = runs_of(state, pipeline.name), pipeline.running_commit
    drift = None
    if deployed is not None and not any(run.status is PipelineRunStatus.RUNNING for run in runs):
        drift = list_drift(state, stack, deployed.objects)
    # A rollback reads a commit, but does not look at the branch.
    by_run = pipeline.deployed
    seen_at_s = max(pipeline.seen_at_s, 0.0 if by_run is None or by_run.is_rollback else by_run.at_s)
    return StackSource(
        repository_url=pipeline.spec.repository_url,
        branch=pipeline.spec.branch,
        path=pipeline.spec.stack_config.path,
        owner=name_owner(state, "pipeline", pipeline.name),
        has_webhook=bool(pipeline.hook),
        poll_interval=pipeline.spec.poll_interval or (FIRST_POLL_INTERVAL if pipeline.is_waiting_for_webhook else None),
        commit_hash=None if deployed is None else deployed.commit.hash or None,
        commit_message=None if deployed is None or not deployed.commit.hash else deployed.commit.message,
        deployed_at=None if deployed is None else format_utc(deployed.at_s),
        rolled_back=deployed is not None and deployed.is_rollback,
        drifted=None if drift is None else bool(drift),
        drift=drift or [],
        last_run=_describe_run(state, runs[-1]) if runs else None,
        seen_at=format_utc(seen_at_s) if seen_at_s else None,
        poll_error=pipeline.poll_error or None,
        ignored_file=pipeline.ignored_file,
    )
