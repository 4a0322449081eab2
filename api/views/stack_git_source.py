"""API structs for a stack's source: the git repository from which the stack is deployed."""

from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct

from api.views.automation_owner import find_owner_name
from api.views.build_settings_update import BuildChange
from api.views.pipeline_run import explain_pipeline_run_status
from consensus.apply.pipeline_run import runs_of
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import STORED_SOURCES
from consensus.model.namespace import Name
from consensus.model.pipeline import FIRST_POLL_INTERVAL, PipelineBuild, PipelineSpec
from consensus.model.pipeline_run import PipelineRun, PipelineRunStatus
from consensus.model.pipeline_stack import DeployedCommit, IgnoredFile, PipelineStack, StackFormat
from consensus.model.sizes_and_durations import Duration
from consensus.model.stack_state import CurrentDeploy
from consensus.queries.backups.outdated_folders import find_outdated_folders
from consensus.queries.backups.restores import find_newest_restore
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.queries.deploys.stack_state import find_creation, find_current_deploy
from consensus.queries.stacks.stack_drift import Drift, list_drift
from consensus.store.state import State


class RepositoryInspectionBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The request to inspect a git repository. The fields have the same meaning as in a stack's source.

    Attributes:
        branch: defaults to the repository's default branch.
        build: changes to the stack's build settings, to preview their effect.
    """

    repository_url: Annotated[str, Meta(min_length=1, max_length=2048)]
    repository_secret: Name | None = None
    host_key: Annotated[str, Meta(max_length=8192)] = ""
    branch: Annotated[str, Meta(max_length=255)] = ""
    path: Annotated[str, Meta(max_length=1024)] = ""
    format: StackFormat = "auto"
    build: BuildChange = BuildChange()

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield a (field, message) pair for each validation error that the field types cannot catch."""
        spec = PipelineSpec(
            repository_url=self.repository_url,
            repository_secret=self.repository_secret,
            branch=self.branch or "main",
            build_config=PipelineBuild(host_key=self.host_key),
            stack_config=PipelineStack(path=self.path),
        )
        return ((field.rpartition(".")[2], text) for field, text in spec.problems())


class StackSourceBody(PipelineSpec, frozen=True, kw_only=True):
    """The request to deploy a stack from a git repository. These are the settings of the stack's pipeline.

    Attributes:
        repository_url: the URL of a git repository, such as ``https://github.com/user/repo``.
        branch: defaults to `main`, or to the repository's default branch if it has no `main`.
        repository_secret: the name of a secret in the stack's namespace that has the repository's credentials.
        poll_interval: how often to poll for a new commit or tag, such as ``1m``. The default is every 5 minutes if the
            stack has a webhook, and otherwise never.
        trigger_config: the events that start a run. By default, every push to the branch that changes the stack's
            folder does.
        steps: commands to run in containers, such as tests, which must succeed before the deploy.
        status_config: reports the result of each commit to the git server. By default, no status is reported.
        stack_config: the folder, the files and their variables. Defaults to the conventional files in the repository's
            root.
    """

    stack_config: PipelineStack = PipelineStack()


class StackRun(Struct, frozen=True, kw_only=True):
    """A summary of a run of a stack's pipeline.

    Attributes:
        status: pending, running, success, failed or canceled.
        commit_hash: null until the repository has been read.
        message: why the run failed, or what it is waiting for.
        deployed_by: if the run failed, the number of a later deploy that got its commit running, such as a settings
            change.
    """

    id: str
    number: int
    status: str
    commit_hash: str | None
    message: str
    deployed_by: int | None = None


class StackSource(Struct, frozen=True, kw_only=True):
    """The git repository from which a stack is deployed.

    The full settings and the runs are in the pipeline with the same name as the stack.

    Attributes:
        path: the folder in the repository. Empty for its root.
        owner: the user with whose permissions the deploys run. Null if that user was deleted.
        commit_hash, commit_message, deployed_at: describe the running version. Null if that version is not known to
            come from git.
        local_deploy: the number of the running deploy, if it was made from local files after a deploy from git.
            Otherwise null.
        rolled_back: whether a rollback or restore returned the stack to that commit. It then stays there until the next
            push.
        drifted: whether the stack differs from the result of the last deploy from git, or runs local files. Null before
            the first deploy, during a run, and if a settings change by version 0.7.0 may hide a difference.
        drift: the objects that differ.
        last_run: the newest run. Null before the first run.
        seen_at: when a poll or a deploy last read the repository, accurate to a few minutes. Null if none has.
        poll_error: why the latest polls failed, or null if they succeeded.
        ignored_file: a file that the last run found but ignored, because it belongs to a different build method than
            the stack's. Null if there is none.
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
    local_deploy: int | None = None

    @property
    def has_manual_changes(self) -> bool:
        """Whether the stack has drifted in more than its restored folders."""
        return bool(self.drifted) and (bool(self.local_deploy) or any(each.kind != "volume" for each in self.drift))


def _describe_pipeline_run(state: State, run: PipelineRun, *, shows_logs: bool) -> StackRun:
    commit_hash = None if run.commit is None else run.commit.hash or None
    message = explain_pipeline_run_status(state, run, shows_logs=shows_logs)
    return StackRun(
        id=run.id,
        number=run.number,
        status=run.status.value,
        commit_hash=commit_hash,
        message=message,
        deployed_by=run.deployed_by or None,
    )


def _may_hide_drift(state: State, stack: str) -> bool:
    """Return whether the current deploy is a settings change by version 0.7.0, which recorded drift as deployed."""
    current = find_current_deploy(state, stack)
    is_imported = state.feature_level >= STORED_SOURCES and find_rendering(state, stack) is None
    return is_imported and current is not None and bool(current.source.settings)


def _list_folder_drift(state: State, stack: str) -> list[Drift]:
    last = find_newest_restore(state, stack)
    found = find_outdated_folders(state, last) if last is not None and last.is_swapped else None
    return [
        Drift(kind="volume", name=name, change="changed", fields=["files"]) for name in (found.names if found else ())
    ]


def _find_local_deploy(state: State, stack: str, deployed: DeployedCommit) -> CurrentDeploy | None:
    """Return the current deploy if it has replaced the commit `deployed` with files that did not come from git."""
    current = find_current_deploy(state, stack)
    if current is None or not current.number or current.source.commit or current.source.run_id:
        return None
    return current if find_creation(state, stack, current).is_after(deployed.moment) else None


def describe_git_source(state: State, stack: str, *, shows_logs: bool) -> StackSource | None:
    """Return the view of the stack's git source, or None if the stack is not deployed from git."""
    pipeline = find_stack_pipeline(state, stack)
    if pipeline is None or pipeline.spec.stack_config is None:
        return None
    runs, deployed = runs_of(state, pipeline.name), pipeline.running_commit
    drift, is_deploying = None, any(run.status is PipelineRunStatus.RUNNING for run in runs)
    if deployed is not None and not is_deploying:
        drift = [*list_drift(state, stack, deployed.objects), *_list_folder_drift(state, stack)]
        if not drift and _may_hide_drift(state, stack):
            drift = None
    # A rollback reads a specific commit, so it does not count as checking the branch.
    by_run = pipeline.deployed
    seen_at_s = max(pipeline.seen_at_s, 0.0 if by_run is None or by_run.is_rollback else by_run.at_s)
    local = None if deployed is None else _find_local_deploy(state, stack, deployed)
    commit = None if deployed is None or local is not None or not deployed.commit.hash else deployed.commit
    running_since_s = None if deployed is None else deployed.at_s if local is None else local.created_at_s
    return StackSource(
        repository_url=pipeline.spec.repository_url,
        branch=pipeline.spec.branch,
        path=pipeline.spec.stack_config.path,
        owner=find_owner_name(state, "pipeline", pipeline.name),
        has_webhook=bool(pipeline.hook),
        poll_interval=pipeline.spec.poll_interval or (FIRST_POLL_INTERVAL if pipeline.is_waiting_for_webhook else None),
        commit_hash=None if commit is None else commit.hash,
        commit_message=None if commit is None else commit.message,
        deployed_at=None if running_since_s is None else format_utc(running_since_s),
        rolled_back=deployed is not None and deployed.is_rollback and local is None,
        drifted=True if local is not None and not is_deploying else None if drift is None else bool(drift),
        local_deploy=None if local is None else local.number,
        drift=drift or [],
        last_run=_describe_pipeline_run(state, runs[-1], shows_logs=shows_logs) if runs else None,
        seen_at=format_utc(seen_at_s) if seen_at_s else None,
        poll_error=pipeline.poll_error or None,
        ignored_file=pipeline.ignored_file,
    )
