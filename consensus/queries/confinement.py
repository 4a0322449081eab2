"""Keeps what users of single namespaces write off the process engine, where it would run as the daemon's user. Pure."""

from __future__ import annotations

from consensus.log.features import CONFINED_WORKLOADS
from consensus.store.state import State


def confines(state: State, reach: frozenset[str] | None) -> bool:
    """Return whether an app or job becomes confined that a user with rights in the namespaces `reach` writes; None:
    all."""
    return reach is not None and state.feature_level >= CONFINED_WORKLOADS


def is_confined(state: State, owner: str) -> bool:
    """Return whether the tasks of `owner` are confined: an app, a job, or a deployment with hooks."""
    deployment = state.deployments.get(owner)
    row = state.apps.get(owner if deployment is None else deployment.app) or state.jobs.get(owner)
    return row is not None and row.confined
