"""Questions about clones of stacks. Pure."""

from __future__ import annotations

from consensus.store.state import State
from consensus.store.tables import list_keys


def is_occupied(state: State, namespace: str) -> bool:
    """Return whether the namespace has workloads or volumes, or containers that are still stopping."""
    if any(list_keys(state, table, namespace) for table in ("apps", "jobs", "volumes")):
        return True
    tasks = (task for owner in state.find_labelled_owners(namespace, ()) for task in state.list_app_tasks(owner))
    return any(state.specs[task.app, task.revision].namespace == namespace for task in tasks)
