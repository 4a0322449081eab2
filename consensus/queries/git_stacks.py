"""The stacks that follow a git repository. Pure."""

from __future__ import annotations

from consensus.model.pipeline import Pipeline
from consensus.queries.namespaces import map_namespaces
from consensus.store.names import find_key
from consensus.store.state import State


def find_stack_pipeline(state: State, stack: str) -> Pipeline | None:
    """Return the pipeline that deploys `stack`; None if the stack follows no repository."""
    key = find_key(map_namespaces(state, "pipelines"), stack, stack)
    return None if key is None or state.pipelines[key].spec.stack_config is None else state.pipelines[key]
