"""Adds the databases that a migration can reach to its placement.

The state machine decides whether the migration runs, but it cannot decrypt a database URL that is a secret.
"""

from msgspec.structs import replace

from consensus.commands import PlaceTasks
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from consensus.queries.stacks.migrated_data import is_recorded_migration, list_targets
from consensus.store.state import State
from runtime.supervision.error_boundary import catch_and_report


def attach_migration_targets(command: PlaceTasks, state: State, open_secret: OpenSecret) -> PlaceTasks:
    """Return the command with the targets of its migrations. An error leaves only that migration unplaced."""
    placements = []
    for placement in command.placements:
        task = None if placement.node_id is None else state.tasks.get(placement.task_id)
        spec = None if task is None else state.specs[task.app, task.revision]
        if task is None or spec is None or not is_recorded_migration(state, task.app, spec.namespace):
            placements.append(placement)
            continue
        with catch_and_report(f"app {task.app}"):
            placements.append(replace(placement, migrates=list_targets(state, spec, open_secret)))
    return PlaceTasks(placements)
