"""Queries about stacks that a pipeline deploys from a git repository."""

from itertools import chain

from consensus.log.feature_levels import SAVED_GIT_SOURCES
from consensus.model.moment import Moment
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import Commit, PipelineRun, PipelineRunStatus
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.saved_git_source import SavedGitSource, save_git_source
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State


def find_stack_pipeline(state: State, stack: str) -> Pipeline | None:
    """Return the pipeline that deploys `stack`, or None if the stack is not deployed from git."""
    key = find_row_key(make_namespace_lookup(state, "pipelines"), stack, stack)
    return None if key is None or state.pipelines[key].spec.stack_config is None else state.pipelines[key]


def find_disconnected_source(state: State, stack: str) -> SavedGitSource | None:
    """Return the repository that a restored stack followed, if it has not been reconnected."""
    row = state.stack_states.get(stack)
    return None if row is None else row.disconnected


def find_git_source_to_save(state: State, stack: str) -> SavedGitSource | None:
    """Return the repository that a recovery point of `stack` records. Previews are not reconnected."""
    pipeline = find_stack_pipeline(state, stack)
    if pipeline is None:
        return find_disconnected_source(state, stack)
    return save_git_source(pipeline) if state.feature_level >= SAVED_GIT_SOURCES and not pipeline.preview_of else None


def find_commit(state: State, pipeline: Pipeline, commit_hash: str) -> Commit | None:
    """Return the commit with its message and author, if the pipeline still has a record of it."""
    runs = (state.pipeline_runs[key] for key in state.find(secondary_indexes.RUNS_BY_PIPELINE, pipeline.name))
    known = chain(
        (each.commit for each in (pipeline.installed, pipeline.deployed) if each), (run.commit for run in runs)
    )
    return next((each for each in known if each is not None and each.hash == commit_hash), None)


def list_runs_newest_first(state: State, pipeline: Pipeline) -> list[PipelineRun]:
    """Return the pipeline's runs, the newest first."""
    runs = (
        state.pipeline_runs[key] for key in state.get_indexed_keys(secondary_indexes.RUNS_BY_PIPELINE, pipeline.name)
    )
    return sorted(runs, key=lambda run: -run.number)


def find_last_finished_run(state: State, pipeline: Pipeline) -> PipelineRun | None:
    """Return the newest run that has succeeded or failed. The alert `pipeline-failed` reflects this run."""
    results = (PipelineRunStatus.SUCCESS, PipelineRunStatus.FAILED)
    return next((run for run in list_runs_newest_first(state, pipeline) if run.status in results), None)


def find_run_of_desired_commit(state: State, pipeline: Pipeline) -> PipelineRun | None:
    """Return the newest run with a known commit, excluding rollbacks. The stack should be running that commit."""
    runs = (run for run in list_runs_newest_first(state, pipeline) if run.reason != "rollback")
    return next((run for run in runs if run.commit is not None and run.commit.hash), None)


def map_rotated_secrets(state: State, pipeline: Pipeline, since: Moment) -> dict[str, str]:
    """Return the pipeline's variable secrets that got a new value after `since`, by variable name.

    The key "" stands for `variables_secret`.
    """
    config, home = pipeline.spec.stack_config or PipelineStack(), make_namespace_lookup(state, "secrets")
    named = config.secret_variables | ({"": config.variables_secret} if config.variables_secret else {})

    def is_rotated(secret: str) -> bool:
        key = find_row_key(home, pipeline.secret_namespace, secret)
        return key is not None and state.secret_versions[
            make_version_row_key(key, state.secrets[key].version)
        ].creation.is_after(since)

    return {variable: secret for variable, secret in named.items() if is_rotated(secret)}
