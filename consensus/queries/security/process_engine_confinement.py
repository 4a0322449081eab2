"""Determines which workloads are confined, meaning kept off the process engine.

The process engine runs workloads without containers, as the daemon's own user. Workloads written by users who are
limited to some namespaces must not get that access.
"""

from consensus.log.feature_levels import CONFINED_WORKLOADS
from consensus.store.state import State


def should_confine_workload(state: State, reach: frozenset[str] | None) -> bool:
    """Return whether an app or job must be kept off the process engine, given the scope of the user who writes it.

    `reach` is the set of namespaces in which the user has permission, or None for all.
    """
    return reach is not None and state.feature_level >= CONFINED_WORKLOADS


def is_kept_off_process_engine(state: State, owner: str) -> bool:
    """Return whether the tasks of `owner`, which is an app, a job or a deployment with hooks, are confined."""
    deployment = state.deployments.get(owner)
    row = state.apps.get(owner if deployment is None else deployment.app) or state.jobs.get(owner)
    return row is not None and row.confined
