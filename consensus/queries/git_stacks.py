"""The stacks that follow a git repository. Pure."""

from __future__ import annotations

from itertools import chain

from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import Commit
from consensus.queries.namespaces import map_namespaces
from consensus.store import lookups
from consensus.store.names import find_key
from consensus.store.state import State


def find_stack_pipeline(state: State, stack: str) -> Pipeline | None:
    """Return the pipeline that deploys `stack`; None if the stack follows no repository."""
    key = find_key(map_namespaces(state, "pipelines"), stack, stack)
    return None if key is None or state.pipelines[key].spec.stack_config is None else state.pipelines[key]


def find_commit(state: State, pipeline: Pipeline, commit_hash: str) -> Commit | None:
    """Return the commit with its message and author, if the pipeline still has a record of it."""
    runs = (state.pipeline_runs[key] for key in state.find(lookups.RUNS_BY_PIPELINE, pipeline.name))
    known = chain(
        (each.commit for each in (pipeline.installed, pipeline.deployed) if each), (run.commit for run in runs)
    )
    return next((each for each in known if each is not None and each.hash == commit_hash), None)
