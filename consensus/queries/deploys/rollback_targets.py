"""Decides which deploys of a stack's history can be rolled back to."""

from consensus.model.added_database import find_added_database_volume
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import StackDeploy
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.store.state import State


def has_only_databases(objects: ReplacedObjects) -> bool:
    """Return whether a deploy has no service other than added databases, as before the first deploy of the files."""
    of_files = objects.rendering.source.apps if objects.rendering else {}
    return not any(objects.jobs.values()) and all(
        spec is None or (name not in of_files and find_added_database_volume(spec) is not None)
        for name, spec in objects.apps.items()
    )


def would_leave_only_databases(state: State, target: StackDeploy) -> bool:
    """Return whether a rollback to `target` would delete the stack's site, and leave only its added databases."""
    current = find_current_deploy(state, target.stack)
    return has_only_databases(target.objects) and current is not None and not has_only_databases(current.objects)
